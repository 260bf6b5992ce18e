/* Load generator: sends the same request repeatedly to a server on this machine. Prints the servers' CPU seconds when it starts, and
   the results as JSON at the end.

       load [OPTIONS] PIDS PORT CONNECTIONS DEPTH REQUESTS KEYS SEED PAUSE_US REPLIES

       -b          report the most CPU time that the first server's main thread used during a batch; for one connection
       -t          use TLS, without verifying the server
       -l LOGIN    requests to send on each new connection, each of which has one reply
       -n, -r      open a new connection for each batch: with a full handshake, or with the last TLS session
       -s SECONDS  send no more batches after this time
       -c SECONDS  send no more batches after the servers have used this CPU time
       -w SECONDS  how long to wait before reading the CPU time; by default one tick of the kernel

   PIDS lists the server processes, separated by commas. The request is read from standard input, and produces REPLIES replies. A run
   of 16 # stands for a key: all KEYS keys are used once, in random order, before any is repeated. A run of 16 @ repeats the previous
   key. A run of 16 % is a number that is higher in each request, and in each run with a higher SEED. Each connection sends a batch of
   DEPTH requests, and the next batch when all are answered and PAUSE_US have passed. SIGTERM ends the run early. */

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "load.h"

enum { REQUEST_MAX_BYTES = 1 << 21, KEY_BYTES = 16, LINE_MAX_BYTES = 512, READ_BYTES = 1 << 18, EVENTS_COUNT = 256 };
enum { TICK_MAX_US = 10 * 1000, SILENCE_MAX_MS = 300 * 1000, RUN_MAX_SECONDS = 900, SERVERS_MAX_COUNT = 16 };

struct connection {
    int socket;
    void *ssl;            /* NULL without TLS */
    long awaited;         /* replies */
    long skipped;         /* remaining bytes of a value */
    size_t partial_bytes; /* length of an incomplete line */
    char partial[LINE_MAX_BYTES];
    double sent_at, busy_at;
};

static char *batch; /* the request, DEPTH times */
static size_t batch_bytes, request_bytes;
static char **key_positions; /* in the batch */
static char *placeholders;   /* the character of each: #, @ or % */
static uint64_t counter;     /* the number of the batch's first request */
static useconds_t settle_us = TICK_MAX_US;
static long positions_count, depth, replies_each;
static uint32_t *order; /* permutation of the keys */
static long keys_count, next_key;
static clockid_t server_clocks[SERVERS_MAX_COUNT];
static int servers_count, port, poller, reconnects, resumes, measures_busy, schedstat;
static const char *login = "";
static volatile sig_atomic_t stopped;

static void stop(int signal) {
    (void)signal;
    stopped = 1;
}

static double server_cpu_seconds(void) {
    double total = 0;
    for (int i = 0; i < servers_count; i++) total += seconds_of(server_clocks[i]);
    return total;
}

/* The kernel updates a process's CPU time when it sleeps, or at the next tick at the latest. */
static double settled_cpu_seconds(void) {
    usleep(settle_us);
    return server_cpu_seconds();
}

/* The CPU time of the first server's main thread, at most one tick old; 0 without -b or without the kernel's statistics. */
static double busy_seconds(void) {
    char text[LINE_MAX_BYTES] = "";
    return measures_busy && pread(schedstat, text, sizeof text - 1, 0) > 0 ? atof(text) * 1e-9 : 0;
}

/* Counts the replies in the received bytes, for RESP and for memcached's meta commands. */
static void count_replies(struct connection *conn, char *ptr, char *end) {
    for (;;) {
        long passed = conn->skipped < end - ptr ? conn->skipped : end - ptr;
        conn->skipped -= passed;
        ptr += passed;
        char *newline = ptr < end ? memchr(ptr, '\n', (size_t)(end - ptr)) : NULL;
        if (!newline) break;
        if ((*ptr == '$' || *ptr == '=') && ptr[1] != '-')
            conn->skipped = atol(ptr + 1) + 2;
        else if (*ptr == 'V')
            conn->skipped = atol(ptr + 3) + 2;
        else if ((*ptr == '*' || *ptr == '~' || *ptr == '%') && ptr[1] != '-')
            conn->awaited += atol(ptr + 1) * (*ptr == '%' ? 2 : 1);
        else if (*ptr == '-' || *ptr == 'C' || *ptr == 'S' || (*ptr == 'E' && ptr[1] == 'R')) {
            *newline = 0;
            fail("the server answers", ptr);
        }
        conn->awaited--;
        ptr = newline + 1;
    }
    conn->partial_bytes = (size_t)(end - ptr);
    if (conn->partial_bytes > LINE_MAX_BYTES) fail("the server answers", "a line without an end");
    memcpy(conn->partial, ptr, conn->partial_bytes);
}

/* Reads the available bytes, or one TLS record. Returns whether the whole batch is answered. */
static int read_replies(struct connection *conn) {
    static char buffer[LINE_MAX_BYTES + READ_BYTES];
    char *free_space = buffer + conn->partial_bytes;
    memcpy(buffer, conn->partial, conn->partial_bytes);
    ssize_t size = conn->ssl ? SSL_read(conn->ssl, free_space, READ_BYTES) : recv(conn->socket, free_space, READ_BYTES, 0);
    if (size < 0 && errno == EINTR) return 0;
    if (size <= 0) fail("the server", size ? strerror(errno) : "closed a connection");
    count_replies(conn, buffer, free_space + size);
    return !conn->awaited && !conn->skipped;
}

static void send_all(struct connection *conn, const char *data, size_t size, long replies) {
    conn->awaited = replies;
    write_all(conn->socket, conn->ssl, data, size);
}

static void shuffle(uint64_t state) {
    for (long i = 0; i < keys_count; i++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        long other = (long)((state >> 33) % (uint64_t)(i + 1));
        order[i] = order[other];
        order[other] = (uint32_t)i;
    }
}

static void prepare_batch(void) {
    static char request[REQUEST_MAX_BYTES];
    size_t size = fread(request, 1, sizeof request, stdin);
    if (!size || size == sizeof request) fail("the request", size ? "is too long" : "is missing");
    request_bytes = size;
    batch_bytes = size * (size_t)depth;
    batch = malloc(batch_bytes);
    key_positions = malloc(sizeof *key_positions * (batch_bytes / KEY_BYTES + 1));
    placeholders = malloc(batch_bytes / KEY_BYTES + 1);
    order = malloc(sizeof *order * (size_t)keys_count);
    if (!batch || !key_positions || !placeholders || !order) fail("load", "out of memory");
    for (long i = 0; i < depth; i++) memcpy(batch + size * (size_t)i, request, size);
    for (char *ptr = batch; ptr + KEY_BYTES <= batch + batch_bytes; ptr++)
        if ((*ptr == '#' || *ptr == '@' || *ptr == '%') && !memcmp(ptr, ptr + 1, KEY_BYTES - 1)) {
            placeholders[positions_count] = *ptr;
            key_positions[positions_count++] = memset(ptr, '0', KEY_BYTES);
        }
}

static void open_connection(struct connection *conn) {
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = conn};
    conn->socket = connect_to(port);
    conn->ssl = start_tls(conn->socket);
    epoll_ctl(poller, EPOLL_CTL_ADD, conn->socket, &event);
    long replies = 0;
    for (const char *ptr = login; *ptr; ptr++) replies += *ptr == '*' && (ptr == login || ptr[-1] == '\n');
    if (!replies) return;
    send_all(conn, login, strlen(login), replies);
    while (!read_replies(conn)) continue;
}

static void close_connection(struct connection *conn) {
    if (conn->ssl) {
        if (resumes) {
            SSL_SESSION_free(tls_session);
            tls_session = SSL_get1_session(conn->ssl);
        }
        SSL_shutdown(conn->ssl);
        SSL_free(conn->ssl);
    }
    close(conn->socket);
}

static void send_batch(struct connection *conn) {
    uint64_t key = 0;
    for (long i = 0; i < positions_count; i++) {
        if (placeholders[i] == '#') {
            key = order[next_key];
            if (++next_key == keys_count) next_key = 0;
        }
        uint64_t number = placeholders[i] == '%' ? counter + (size_t)(key_positions[i] - batch) / request_bytes : key;
        for (int digit = KEY_BYTES; digit--; number /= 10) key_positions[i][digit] = (char)('0' + number % 10);
    }
    counter += (uint64_t)depth;
    conn->busy_at = busy_seconds();
    conn->sent_at = seconds_of(CLOCK_MONOTONIC);
    if (reconnects) {
        close_connection(conn);
        open_connection(conn);
    }
    send_all(conn, batch, batch_bytes, depth * replies_each);
}

int main(int argc, char **argv) {
    double max_seconds = RUN_MAX_SECONDS, max_cpu_seconds = 0, busiest = 0;
    for (int option; (option = getopt(argc, argv, "btl:nrs:c:w:")) != -1;) {
        if (option == 'b') measures_busy = 1;
        if (option == 't') load_openssl();
        if (option == 'l') login = optarg;
        if (option == 'n' || option == 'r') reconnects = 1, resumes = option == 'r';
        if (option == 's') max_seconds = atof(optarg);
        if (option == 'c') max_cpu_seconds = atof(optarg);
        if (option == 'w') settle_us = (useconds_t)(atof(optarg) * 1e6);
        if (option == '?') exit(1);
    }
    if (argc - optind != 9) fail("load", "nine arguments are needed");
    argv += optind;
    char path[LINE_MAX_BYTES];
    snprintf(path, sizeof path, "/proc/%ld/schedstat", atol(argv[0]));
    if (measures_busy) schedstat = open(path, O_RDONLY);
    for (char *pid = strtok(argv[0], ","); pid; pid = strtok(NULL, ","))
        if (servers_count == SERVERS_MAX_COUNT || clock_getcpuclockid((pid_t)atol(pid), &server_clocks[servers_count++]))
            fail("the server's clock", "there is no such process");
    port = atoi(argv[1]);
    long connections = atol(argv[2]), pause = atol(argv[7]);
    depth = atol(argv[3]);
    long batches = atol(argv[4]) / depth;
    keys_count = atol(argv[5]);
    replies_each = atol(argv[8]);
    alarm(RUN_MAX_SECONDS);
    signal(SIGTERM, stop);
    signal(SIGPIPE, SIG_IGN);
    prepare_batch();
    shuffle((uint64_t)atol(argv[6]));
    counter = UINT64_C(1000000000000000) + (uint64_t)atol(argv[6]) * 1000000000;
    struct connection *all = calloc((size_t)connections, sizeof *all);
    float *latencies = malloc(sizeof *latencies * (size_t)(batches + 1));
    if (!all || !latencies) fail("load", "out of memory");
    poller = epoll_create1(0);
    for (struct connection *conn = all; conn < all + connections; conn++) {
        open_connection(conn);
        /* Exclude the cost of accepting the connections. */
        const char *greeting = *batch == '*' ? "*1\r\n$4\r\nPING\r\n" : "mn\r\n";
        send_all(conn, greeting, strlen(greeting), 1);
        while (!read_replies(conn)) continue;
    }

    double server_start = settled_cpu_seconds(), own_start = seconds_of(CLOCK_PROCESS_CPUTIME_ID), start = seconds_of(CLOCK_MONOTONIC);
    long sent = 0, done = 0;
    printf("%.9f\n", server_start);
    fflush(stdout);
    while (sent < connections && sent < batches) send_batch(all + sent++);
    while (done < sent) {
        struct epoll_event events[EVENTS_COUNT];
        int ready = epoll_wait(poller, events, EVENTS_COUNT, SILENCE_MAX_MS);
        if (!ready) fail("the server", "has not answered for five minutes");
        for (int i = 0; i < ready; i++) {
            struct connection *conn = events[i].data.ptr;
            if (!read_replies(conn)) continue;
            double now = seconds_of(CLOCK_MONOTONIC);
            latencies[done++] = (float)(now - conn->sent_at);
            double busy = busy_seconds() - conn->busy_at;
            if (busy > busiest) busiest = busy;
            if (pause) usleep((useconds_t)pause);
            if (sent == batches || stopped || now - start > max_seconds) continue;
            if (max_cpu_seconds && server_cpu_seconds() - server_start > max_cpu_seconds) continue;
            send_batch(conn);
            sent++;
        }
    }
    double seconds = seconds_of(CLOCK_MONOTONIC) - start, own_seconds = seconds_of(CLOCK_PROCESS_CPUTIME_ID) - own_start;
    double server_seconds = settled_cpu_seconds() - server_start;
    qsort(latencies, (size_t)done, sizeof *latencies, compare_floats);
    printf("{\"requests\": %ld, \"seconds\": %.9f, \"cpu_seconds\": %.9f, ", done * depth, seconds, server_seconds);
    printf("\"busiest_seconds\": %.9f, ", busiest);
    printf("\"own_cpu_seconds\": %.9f, \"median_seconds\": %.9f, \"p99_seconds\": %.9f, \"longest_seconds\": %.9f}\n", own_seconds,
           latencies[done / 2], latencies[done * 99 / 100], latencies[done - 1]);
    return 0;
}
