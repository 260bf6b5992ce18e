/* What the load generators share: connections to this machine, TLS and clocks. */

#include <arpa/inet.h>
#include <dlfcn.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>

enum { SSL_CTRL_SET_GROUPS_LIST = 92 };

/* OpenSSL is loaded at run time, so that building this program needs no headers for it. */
static void *(*TLS_client_method)(void), *(*SSL_CTX_new)(void *), *(*SSL_new)(void *), *(*SSL_get1_session)(void *);
static int (*SSL_set_fd)(void *, int), (*SSL_set_session)(void *, void *), (*SSL_session_reused)(void *);
static int (*SSL_connect)(void *), (*SSL_shutdown)(void *), (*SSL_read)(void *, void *, int), (*SSL_write)(void *, const void *, int);
static long (*SSL_CTX_ctrl)(void *, int, long, void *);
static void (*SSL_free)(void *), (*SSL_SESSION_free)(void *);
static void *tls_context, *tls_session;

static void fail(const char *what, const char *why) {
    fprintf(stderr, "%s: %s\n", what, why);
    exit(1);
}

static void load_openssl(void) {
    const char *names[] = {"libssl.so.3", "libssl.so.4", "libssl.so.1.1"};
    void *library = NULL;
    for (size_t i = 0; !library && i < sizeof names / sizeof *names; i++) library = dlopen(names[i], RTLD_NOW);
    if (!library) fail("TLS", "libssl is not installed");
#define LOAD(name) \
    if (!(*(void **)&name = dlsym(library, #name))) fail("libssl lacks a function", #name)
    LOAD(TLS_client_method);
    LOAD(SSL_CTX_new);
    LOAD(SSL_CTX_ctrl);
    LOAD(SSL_new);
    LOAD(SSL_get1_session);
    LOAD(SSL_set_fd);
    LOAD(SSL_set_session);
    LOAD(SSL_session_reused);
    LOAD(SSL_connect);
    LOAD(SSL_shutdown);
    LOAD(SSL_read);
    LOAD(SSL_write);
    LOAD(SSL_free);
    LOAD(SSL_SESSION_free);
    if (!(tls_context = SSL_CTX_new(TLS_client_method()))) fail("TLS", "cannot create a context");
    /* The key exchange is most of a handshake, so it must not depend on the preferences of this machine or of the server. */
    if (!SSL_CTX_ctrl(tls_context, SSL_CTRL_SET_GROUPS_LIST, 0, "X25519")) fail("TLS", "libssl lacks X25519");
}

static double seconds_of(clockid_t clock) {
    struct timespec now;
    if (clock_gettime(clock, &now)) fail("the server's clock", strerror(errno));
    return (double)now.tv_sec + (double)now.tv_nsec * 1e-9;
}

static int compare_floats(const void *a, const void *b) {
    float left = *(const float *)a, right = *(const float *)b;
    return (left > right) - (left < right);
}

static int connect_to(int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons((uint16_t)port)};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    int yes = 1;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (fd < 0 || connect(fd, (void *)&address, sizeof address)) fail("connect", strerror(errno));
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    return fd;
}

/* Returns NULL unless OpenSSL is loaded. */
static void *start_tls(int fd) {
    if (!tls_context) return NULL;
    void *ssl = SSL_new(tls_context);
    if (!ssl) fail("load", "out of memory");
    SSL_set_fd(ssl, fd);
    if (tls_session) SSL_set_session(ssl, tls_session);
    if (SSL_connect(ssl) != 1) fail("TLS", "the handshake failed");
    if (tls_session && !SSL_session_reused(ssl)) fail("TLS", "the server did not resume the session");
    return ssl;
}

static void write_all(int fd, void *ssl, const char *data, size_t size) {
    while (size) {
        ssize_t sent = ssl ? SSL_write(ssl, data, (int)size) : send(fd, data, size, 0);
        if (sent < 0 && errno == EINTR) continue;
        if (sent <= 0) fail("the server", strerror(errno));
        data += sent;
        size -= (size_t)sent;
    }
}
