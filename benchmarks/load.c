/* Load generator: sends the same request repeatedly to a server on this machine. Prints an empty line when it starts, and the
   results as JSON at the end.

       load PID PORT CONNECTIONS DEPTH REQUESTS KEYS SEED PAUSE_US REPLIES

   The request is read from standard input, and produces REPLIES replies. A run of 16 # stands for a key: all KEYS keys are used
   once, in random order, before any is repeated. A run of 16 @ repeats the previous key. Each connection sends a batch of DEPTH
   requests, and the next batch when all are answered and PAUSE_US have passed. SIGTERM ends the run early. */

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

enum { REQUEST_MOST_BYTES = 1 << 16, KEY_BYTES = 16, KEY_DIGITS = 8, LINE_MOST_BYTES = 512, READ_BYTES = 1 << 18, EVENTS_COUNT = 256 };
enum { TICK_MOST_US = 10 * 1000, SILENCE_MOST_MS = 300 * 1000, SECONDS_MOST = 900 };

struct connection {
    int socket;
    long awaited;       /* replies */
    long skipped;       /* remaining bytes of a value */
    size_t begun_bytes; /* length of an incomplete line */
    char begun[LINE_MOST_BYTES];
    double sent_at;
};

static char *batch; /* the request, DEPTH times */
static size_t batch_bytes;
static char **places; /* positions of the keys in the batch */
static char *is_same; /* whether each repeats the previous key */
static long places_count, depth, replies_each;
static uint32_t *order; /* permutation of the keys */
static long keys_count, next_key;
static volatile sig_atomic_t stopped;

static void stop(int signal) {
    (void)signal;
    stopped = 1;
}

static void end(const char *what, const char *why) {
    fprintf(stderr, "%s: %s\n", what, why);
    exit(1);
}

static double seconds_of(clockid_t clock) {
    struct timespec now;
    if (clock_gettime(clock, &now)) end("the server's clock", strerror(errno));
    return (double)now.tv_sec + (double)now.tv_nsec * 1e-9;
}

/* The kernel updates a process's CPU time when it sleeps, or at the next tick at the latest. */
static double counted_seconds_of(clockid_t server) {
    usleep(TICK_MOST_US);
    return seconds_of(server);
}

static int by_size(const void *a, const void *b) {
    float left = *(const float *)a, right = *(const float *)b;
    return (left > right) - (left < right);
}

/* Counts the replies in the received bytes, for RESP and for memcached's meta commands. */
static void take(struct connection *from, char *at, char *until) {
    for (;;) {
        long passed = from->skipped < until - at ? from->skipped : until - at;
        from->skipped -= passed;
        at += passed;
        char *newline = at < until ? memchr(at, '\n', (size_t)(until - at)) : NULL;
        if (!newline) break;
        if (*at == '$' && at[1] != '-')
            from->skipped = atol(at + 1) + 2;
        else if (*at == 'V')
            from->skipped = atol(at + 3) + 2;
        else if (*at == '*' && at[1] != '-')
            from->awaited += atol(at + 1);
        else if (*at == '-' || *at == 'C' || *at == 'S' || (*at == 'E' && at[1] == 'R')) {
            *newline = 0;
            end("the server answers", at);
        }
        from->awaited--;
        at = newline + 1;
    }
    from->begun_bytes = (size_t)(until - at);
    if (from->begun_bytes > LINE_MOST_BYTES) end("the server answers", "a line without an end");
    memcpy(from->begun, at, from->begun_bytes);
}

/* Reads the available bytes. Returns whether the whole batch is answered. */
static int answered(struct connection *from) {
    static char buffer[LINE_MOST_BYTES + READ_BYTES];
    memcpy(buffer, from->begun, from->begun_bytes);
    ssize_t came = recv(from->socket, buffer + from->begun_bytes, READ_BYTES, 0);
    if (came < 0 && errno == EINTR) return 0;
    if (came <= 0) end("the server", came ? strerror(errno) : "closed a connection");
    take(from, buffer, buffer + from->begun_bytes + came);
    return !from->awaited && !from->skipped;
}

static void send_all(struct connection *to, const char *bytes, size_t size, long replies) {
    to->awaited = replies;
    while (size) {
        ssize_t sent = send(to->socket, bytes, size, MSG_NOSIGNAL);
        if (sent < 0 && errno == EINTR) continue;
        if (sent < 0) end("the server", strerror(errno));
        bytes += sent;
        size -= (size_t)sent;
    }
}

static void shuffle(uint64_t state) {
    for (long at = 0; at < keys_count; at++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        long other = (long)((state >> 33) % (uint64_t)(at + 1));
        order[at] = order[other];
        order[other] = (uint32_t)at;
    }
}

static void prepare(void) {
    static char request[REQUEST_MOST_BYTES];
    size_t size = fread(request, 1, sizeof request, stdin);
    if (!size || size == sizeof request) end("the request", size ? "is too long" : "is missing");
    batch_bytes = size * (size_t)depth;
    batch = malloc(batch_bytes);
    places = malloc(sizeof *places * (batch_bytes / KEY_BYTES + 1));
    is_same = malloc(batch_bytes / KEY_BYTES + 1);
    order = malloc(sizeof *order * (size_t)keys_count);
    if (!batch || !places || !is_same || !order) end("load", "too little memory");
    for (long at = 0; at < depth; at++) memcpy(batch + size * (size_t)at, request, size);
    for (char *at = batch; at + KEY_BYTES <= batch + batch_bytes; at++)
        if (!memcmp(at, "################", KEY_BYTES) || (places_count && !memcmp(at, "@@@@@@@@@@@@@@@@", KEY_BYTES))) {
            is_same[places_count] = *at == '@';
            places[places_count++] = memset(at, '0', KEY_BYTES);
        }
}

static void ask(struct connection *of) {
    for (long place = 0; place < places_count; place++) {
        if (is_same[place]) {
            memcpy(places[place], places[place - 1], KEY_BYTES);
            continue;
        }
        uint32_t number = order[next_key];
        if (++next_key == keys_count) next_key = 0;
        for (int at = KEY_BYTES; at-- > KEY_BYTES - KEY_DIGITS; number /= 10) places[place][at] = (char)('0' + number % 10);
    }
    of->sent_at = seconds_of(CLOCK_MONOTONIC);
    send_all(of, batch, batch_bytes, depth * replies_each);
}

static void meet(struct connection *each, int port, int poller) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = each};
    int yes = 1;
    each->socket = socket(AF_INET, SOCK_STREAM, 0);
    if (each->socket < 0 || connect(each->socket, (void *)&address, sizeof address)) end("connect", strerror(errno));
    setsockopt(each->socket, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    epoll_ctl(poller, EPOLL_CTL_ADD, each->socket, &event);
    /* Exclude the cost of accepting the connections. */
    const char *greeting = *batch == '*' ? "*1\r\n$4\r\nPING\r\n" : "mn\r\n";
    send_all(each, greeting, strlen(greeting), 1);
    while (!answered(each)) continue;
}

int main(int count, char **words) {
    if (count != 10) end("load", "nine arguments are needed");
    long connections = atol(words[3]), pause = atol(words[8]);
    depth = atol(words[4]);
    long batches = atol(words[5]) / depth;
    keys_count = atol(words[6]);
    alarm(SECONDS_MOST);
    signal(SIGTERM, stop);
    replies_each = atol(words[9]);
    prepare();
    shuffle((uint64_t)atol(words[7]));
    struct connection *all = calloc((size_t)connections, sizeof *all);
    float *waits = malloc(sizeof *waits * (size_t)(batches + 1));
    if (!all || !waits) end("load", "too little memory");
    int poller = epoll_create1(0);
    for (long at = 0; at < connections; at++) meet(all + at, atoi(words[2]), poller);

    clockid_t server, self = CLOCK_PROCESS_CPUTIME_ID;
    if (clock_getcpuclockid((pid_t)atol(words[1]), &server)) end("the server's clock", "there is no such process");
    double began_server = counted_seconds_of(server), began_self = seconds_of(self), began = seconds_of(CLOCK_MONOTONIC);
    long sent = 0, done = 0;
    puts("");
    fflush(stdout);
    while (sent < connections && sent < batches) ask(all + sent++);
    while (done < sent) {
        struct epoll_event events[EVENTS_COUNT];
        int ready = epoll_wait(poller, events, EVENTS_COUNT, SILENCE_MOST_MS);
        if (!ready) end("the server", "has not answered for five minutes");
        for (int at = 0; at < ready; at++) {
            struct connection *each = events[at].data.ptr;
            if (!answered(each)) continue;
            waits[done++] = (float)(seconds_of(CLOCK_MONOTONIC) - each->sent_at);
            if (pause) usleep((useconds_t)pause);
            if (sent == batches || stopped) continue;
            ask(each);
            sent++;
        }
    }
    double seconds = seconds_of(CLOCK_MONOTONIC) - began, self_seconds = seconds_of(self) - began_self;
    double server_seconds = counted_seconds_of(server) - began_server;
    qsort(waits, (size_t)done, sizeof *waits, by_size);
    printf("{\"requests\": %ld, \"seconds\": %.9f, \"cpu_seconds\": %.9f, ", done * depth, seconds, server_seconds);
    printf("\"own_cpu_seconds\": %.9f, \"p99_seconds\": %.9f, \"longest_seconds\": %.9f}\n", self_seconds, waits[done * 99 / 100],
           waits[done - 1]);
    return 0;
}
