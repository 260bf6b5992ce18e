/* Load generator: one application that uses servers on this machine as a cache. Prints the results as JSON, and the first error reply
   to standard error.

       cache_load TLS KEYS SET_PERCENT OPERATIONS SECONDS SEED

   Standard input has the port of each slot's primary. The client draws DEPTH operations on Zipf keys, and sends each to its key's
   primary, in one pipeline per server. When all are answered, it sets the keys that were missing in the same way. It stops after
   OPERATIONS or SECONDS, whichever comes first. TLS is 0 or 1. */

#define _GNU_SOURCE
#include <math.h>
#include <signal.h>

#include "load.h"

enum { DEPTH = 60, DELETE_PERCENT = 2, VALUE_MIN_BYTES = 50, VALUE_MAX_BYTES = 20000, TTL_MIN_SECONDS = 3600 };
enum { SLOTS_COUNT = 16384, SERVERS_MAX_COUNT = 64, KEY_BYTES = 16, LINE_MAX_BYTES = 1024, SILENCE_MAX_SECONDS = 60 };
static const double ZIPF_EXPONENT = 0.95;
static const double PARETO_SHAPE = 0.81; /* of the value sizes, for a mean of about 450 bytes */

struct server {
    int port, socket;
    void *ssl; /* NULL without TLS */
    FILE *replies;
    size_t queued_bytes;
    char queued[DEPTH * (VALUE_MAX_BYTES + LINE_MAX_BYTES)];
};

struct operation {
    enum { GET, SET, DEL } command;
    long key;
    struct server *server;
};

static struct server servers[SERVERS_MAX_COUNT], *primaries[SLOTS_COUNT];
static int servers_count;
static char value[VALUE_MAX_BYTES];
static long reads, misses, errors, pipelines;
static float *latencies; /* of each pipeline */

/* SplitMix64, as a number from 0 to below 1. */
static double next_random(uint64_t *state) {
    uint64_t bits = *state += 0x9e3779b97f4a7c15u;
    bits = (bits ^ bits >> 30) * 0xbf58476d1ce4e5b9u;
    bits = (bits ^ bits >> 27) * 0x94d049bb133111ebu;
    return (double)((bits ^ bits >> 31) >> 11) * 0x1p-53;
}

/* Draws a whole number from low to high, with a probability that is about proportional to number ** -exponent. */
static long power_law(uint64_t *state, long low, long high, double exponent) {
    double power = 1 - exponent, first = pow(low - 0.5, power), last = pow(high + 0.5, power);
    return lround(fmin(high, pow(first + next_random(state) * (last - first), 1 / power)));
}

/* The CRC16 of Redis Cluster. */
static int slot_of(const char *key) {
    uint16_t crc = 0;
    for (; *key; key++) {
        uint8_t high = (uint8_t)(crc >> 8 ^ *key);
        high ^= high >> 4;
        crc = (uint16_t)(crc << 8 ^ high << 12 ^ high << 5 ^ high);
    }
    return crc % SLOTS_COUNT;
}

static ssize_t receive(void *cookie, char *buffer, size_t size) {
    struct server *server = cookie;
    ssize_t count = server->ssl ? SSL_read(server->ssl, buffer, (int)size) : recv(server->socket, buffer, size, 0);
    if (count < 0 && errno == EAGAIN) fail("the server", "has not answered for a minute");
    if (count <= 0) fail("the server", count ? strerror(errno) : "closed a connection");
    return count;
}

static struct server *server_at(int port) {
    for (int i = 0; i < servers_count; i++)
        if (servers[i].port == port) return servers + i;
    if (servers_count == SERVERS_MAX_COUNT) fail("load", "too many servers");
    struct server *server = servers + servers_count++;
    struct timeval timeout = {.tv_sec = SILENCE_MAX_SECONDS};
    server->port = port;
    server->socket = connect_to(port);
    setsockopt(server->socket, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    setsockopt(server->socket, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    server->ssl = start_tls(server->socket);
    server->replies = fopencookie(server, "r", (cookie_io_functions_t){.read = receive});
    if (!server->replies) fail("load", "out of memory");
    return server;
}

static void enqueue(struct operation *operation) {
    char key[LINE_MAX_BYTES];
    sprintf(key, "key:%012ld", operation->key);
    struct server *server = operation->server = primaries[slot_of(key)];
    char *end = server->queued + server->queued_bytes;
    if (operation->command == SET) {
        /* A key always has the same size and TTL. The TTL has four digits. */
        uint64_t state = (uint64_t)operation->key;
        long size = power_law(&state, VALUE_MIN_BYTES, VALUE_MAX_BYTES, 1 + PARETO_SHAPE);
        end += sprintf(end, "*5\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%ld\r\n", KEY_BYTES, key, size);
        end = mempcpy(end, value, (size_t)size);
        end += sprintf(end, "\r\n$2\r\nEX\r\n$4\r\n%d\r\n", (int)(TTL_MIN_SECONDS * (1 + next_random(&state))));
    } else {
        end += sprintf(end, "*2\r\n$3\r\n%s\r\n$%d\r\n%s\r\n", operation->command == GET ? "GET" : "DEL", KEY_BYTES, key);
    }
    server->queued_bytes = (size_t)(end - server->queued);
}

/* Reads one reply, and returns whether it is a miss. */
static int read_reply(struct server *server) {
    static char text[VALUE_MAX_BYTES + 2];
    if (!fgets(text, sizeof text, server->replies)) fail("the server", "closed a connection");
    if (*text == '-' && !errors++) fputs(text, stderr);
    if (*text != '$') return 0;
    long size = atol(text + 1);
    if (size < 0) return 1;
    if (size > VALUE_MAX_BYTES || !fread(text, (size_t)size + 2, 1, server->replies)) fail("the server answers", "a wrong value");
    return 0;
}

/* Runs the operations, and replaces them with a SET for each miss. Returns the number of misses. */
static int run_pipeline(struct operation *operations, int count) {
    for (int i = 0; i < count; i++) enqueue(operations + i);
    double start = seconds_of(CLOCK_MONOTONIC);
    for (struct server *server = servers; server < servers + servers_count; server++) {
        write_all(server->socket, server->ssl, server->queued, server->queued_bytes);
        server->queued_bytes = 0;
    }
    int missed = 0;
    for (int i = 0; i < count; i++) {
        reads += operations[i].command == GET;
        if (read_reply(operations[i].server)) operations[missed++] = (struct operation){.command = SET, .key = operations[i].key};
    }
    latencies[pipelines++] = (float)(seconds_of(CLOCK_MONOTONIC) - start);
    misses += missed;
    return missed;
}

int main(int argc, char **argv) {
    if (argc != 7) fail("load", "six arguments are needed");
    if (atoi(argv[1])) load_openssl();
    long keys = atol(argv[2]), set_percent = atol(argv[3]), batches = atol(argv[4]) / DEPTH + 1;
    uint64_t state = (uint64_t)atol(argv[6]) << 40;
    signal(SIGPIPE, SIG_IGN);
    if (!(latencies = malloc(sizeof *latencies * 2 * (size_t)batches))) fail("load", "out of memory");
    /* Random bytes, so that compression does not shrink a value. */
    for (size_t i = 0; i < sizeof value; i++) value[i] = (char)(int)(256 * next_random(&state));
    for (int slot = 0, port; slot < SLOTS_COUNT; slot++) {
        if (scanf("%d", &port) != 1) fail("load", "a slot has no port");
        primaries[slot] = server_at(port);
    }

    double start = seconds_of(CLOCK_MONOTONIC), deadline = start + atof(argv[5]);
    do {
        struct operation operations[DEPTH];
        for (struct operation *each = operations; each < operations + DEPTH; each++) {
            double percent = 100 * next_random(&state);
            *each = (struct operation){.command = GET, .key = power_law(&state, 1, keys, ZIPF_EXPONENT)};
            if (percent < set_percent) each->command = SET;
            if (percent >= 100 - DELETE_PERCENT) each->command = DEL;
        }
        int missed = run_pipeline(operations, DEPTH);
        if (missed) run_pipeline(operations, missed);
    } while (--batches && seconds_of(CLOCK_MONOTONIC) < deadline);
    double seconds = seconds_of(CLOCK_MONOTONIC) - start;
    qsort(latencies, (size_t)pipelines, sizeof *latencies, compare_floats);
    printf("{\"reads\": %ld, \"misses\": %ld, \"errors\": %ld, ", reads, misses, errors);
    printf("\"seconds\": %.9f, \"p99_seconds\": %.9f}\n", seconds, latencies[pipelines * 99 / 100]);
    return 0;
}
