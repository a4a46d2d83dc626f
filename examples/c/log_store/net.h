/* The example's networking and threads. A connection carries a request of one line, and a response
 * that ends with the connection. */
#ifndef NET_H
#define NET_H

#include <arpa/inet.h>
#include <err.h>
#include <pthread.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static void (*net_handler)(const char* request, FILE* reply);

static void* allocated(void* memory) {
  if (!memory) err(1, "cannot allocate memory");
  return memory;
}

static void start_thread(void* (*run)(void*), void* argument) {
  pthread_t thread;
  if (pthread_create(&thread, NULL, run, argument) != 0) errx(1, "cannot start a thread");
  pthread_detach(thread);
}

static bool net_parse(const char* address, struct sockaddr_in* out) {
  char ip[16];
  unsigned short port;
  if (sscanf(address, "%15[^:]:%hu", ip, &port) != 2) return false;
  *out = (struct sockaddr_in){.sin_family = AF_INET, .sin_port = htons(port)};
  return inet_pton(AF_INET, ip, &out->sin_addr) == 1;
}

/* An accepted socket inherits the timeouts of its listener. */
static int net_socket(void) {
  const int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;
  const struct timeval timeout = {5, 0};
  setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
  setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
  setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  return fd;
}

static void net_send(int fd, const char* bytes, size_t size) {
  for (ssize_t sent; size > 0 && (sent = send(fd, bytes, size, MSG_NOSIGNAL)) > 0; size -= sent)
    bytes += sent;
}

/* Returns what arrives before the end of the connection, or of a request. The caller frees it. */
static char* net_receive(int fd, bool is_request) {
  char *received, chunk[16384];
  size_t size;
  FILE* out = allocated(open_memstream(&received, &size));
  for (ssize_t count; (count = recv(fd, chunk, sizeof chunk, 0)) > 0;) {
    fwrite(chunk, 1, count, out);
    if (is_request && memchr(chunk, '\n', count)) break;
  }
  fclose(out);
  return allocated(received);
}

/* Returns the response, which is empty or incomplete after a failure. The caller frees it. */
static char* net_call(const char* address, const char* request) {
  struct sockaddr_in peer;
  const int fd = net_socket();
  if (net_parse(address, &peer) && connect(fd, (struct sockaddr*)&peer, sizeof peer) == 0)
    net_send(fd, request, strlen(request));
  char* response = net_receive(fd, false);
  close(fd);
  return response;
}

static void* net_answer(void* argument) {
  const int fd = (intptr_t)argument;
  char* request = net_receive(fd, true);
  if (strchr(request, '\n')) {
    request[strcspn(request, "\r\n")] = '\0';
    char* response;
    size_t size;
    FILE* reply = allocated(open_memstream(&response, &size));
    net_handler(request, reply);
    fclose(reply);
    net_send(fd, allocated(response), size);
    free(response);
  }
  free(request);
  close(fd);
  return NULL;
}

static void* net_accept(void* listener) {
  for (;;) {
    const intptr_t fd = accept((intptr_t)listener, NULL, NULL);
    if (fd >= 0) start_thread(net_answer, (void*)fd);
  }
  return NULL;
}

/* Starts to answer each request on a thread of its own, with what `handler` writes to `reply`. */
static void net_serve(const char* address, void (*handler)(const char* request, FILE* reply)) {
  struct sockaddr_in own;
  const intptr_t fd = net_socket();
  if (!net_parse(address, &own)) errx(64, "cannot listen on %s: expected IP:PORT", address);
  if (bind(fd, (struct sockaddr*)&own, sizeof own) != 0 || listen(fd, SOMAXCONN) != 0)
    err(1, "cannot listen on %s", address);
  net_handler = handler;
  start_thread(net_accept, (void*)fd);
}

#endif
