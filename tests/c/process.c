/* The library inside a host process: its threads, its descriptors, fork(), and an exit without a
 * close.
 * Usage: process threads | fds DIRECTORY | closed DIRECTORY | replaced | fork [ignored | rejected]
 *        | exit */
#include <dirent.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <sys/eventfd.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common.h"

static void on_line(void* user, int32_t level, tenure_bytes target, tenure_bytes message) {
  (void)user, (void)level, (void)target, (void)message;
}

static void on_event(void* user, const tenure_event* event) { (void)user, (void)event; }

static void on_done(void* user, int32_t status, uint64_t token, const tenure_error* e) {
  (void)status, (void)token, (void)e;
  __atomic_store_n((int*)user, 1, __ATOMIC_SEQ_CST);
}

/* Opens a node and uses everything that starts a thread or opens a descriptor. */
static tenure_node busy_node(const char* data_dir, const char* delivery) {
  tenure_node node = data_dir ? open_node("delivery", delivery, "data_dir", data_dir, NULL)
                              : open_node("delivery", delivery, NULL);
  tenure_gate gate;
  const tenure_gate_ref* ref;
  uint64_t token;
  OK(tenure_log_set(TENURE_LOG_LEVEL_TRACE, on_line, NULL, err));
  OK(tenure_node_subscribe(node, on_event, NULL, NULL, err));
  OK(tenure_gate_open(node, text("g"), NULL, &gate, err));
  OK(tenure_gate_hold(gate, text("lease"), 10000, NO_BYTES, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_session_acquire(session_of(node), text("k"), NULL, TENURE_FOREVER, &token, err));
  WAIT_UNTIL(tenure_gate_check(ref, NULL) == TENURE_REASON_NONE);
  return node;
}

static uint64_t field(const char* path, const char* name) {
  char line[256];
  uint64_t value = 0;
  FILE* f = fopen(path, "r");
  CHECK(f != NULL);
  while (fgets(line, sizeof line, f))
    if (strncmp(line, name, strlen(name)) == 0) value = strtoull(line + strlen(name), NULL, 16);
  fclose(f);
  return value;
}

/* Reads the name of thread `task` from /proc, and returns whether it is a library thread. */
static bool is_library_thread(const char* task, char name[64]) {
  char path[512];
  snprintf(path, sizeof path, "/proc/self/task/%s/comm", task);
  FILE* f = fopen(path, "r");
  CHECK(f != NULL && fgets(name, 64, f) != NULL);
  fclose(f);
  return strncmp(name, "tenure-", 7) == 0;
}

static int threads(void) {
  /* The library's threads must leave asynchronous signals to the host's threads, but must not
   * disable its crash handler. */
  const uint64_t own_mask = field("/proc/self/status", "SigBlk:");
  tenure_node node = busy_node(NULL, "thread");
  CHECK(field("/proc/self/status", "SigBlk:") == own_mask);
  int others = 0;
  DIR* dir = opendir("/proc/self/task");
  CHECK(dir != NULL);
  for (struct dirent* d; (d = readdir(dir));) {
    if (d->d_name[0] == '.' || atoi(d->d_name) == getpid()) continue;
    char path[512], name[64] = "";
    /* A thread sets its own name, and has its creator's name until it first runs. */
    WAIT_UNTIL(is_library_thread(d->d_name, name));
    /* The kernel truncates names to 15 characters. The name read here ends with a newline. */
    CHECK(strlen(name) <= 16);
    snprintf(path, sizeof path, "/proc/self/task/%s/status", d->d_name);
    const uint64_t blocked = field(path, "SigBlk:");
    for (int s = 1; s <= 64; s++) {
      if (s == SIGKILL || s == SIGSTOP || s == 32 || s == 33) continue;
      const bool is_fault = s == SIGABRT || s == SIGBUS || s == SIGFPE || s == SIGILL ||
                            s == SIGSEGV || s == SIGSYS || s == SIGTRAP;
      CHECK((blocked >> (s - 1) & 1) == !is_fault);
    }
    others++;
  }
  closedir(dir);
  CHECK(others >= 3 && others <= 6);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}

static int fds(const char* directory) {
  /* Like a daemon, the host closes descriptors 0 to 2. A file that it opens later becomes its
   * stderr. */
  const int out = fcntl(2, F_DUPFD_CLOEXEC, 100);
  CHECK(out >= 100);
  char path[1024];
  close(0), close(1), close(2);
  bool before[1024];
  for (int fd = 0; fd < 1024; fd++) before[fd] = fcntl(fd, F_GETFD) >= 0;
  snprintf(path, sizeof path, "%s/data", directory);
  tenure_node node = busy_node(path, "fd");
  int library_fds = 0;
  DIR* dir = opendir("/proc/self/fd");
  CHECK(dir != NULL);
  for (struct dirent* d; (d = readdir(dir));) {
    const int fd = atoi(d->d_name);
    if (d->d_name[0] == '.' || fd == dirfd(dir) || (fd < 1024 && before[fd])) continue;
    const int flags = fcntl(fd, F_GETFD);
    /* The library reads some files periodically, and may have closed this one by now. */
    if (fd > 2 && flags < 0) continue;
    if (fd < 3 || flags < 0 || !(flags & FD_CLOEXEC)) {
      dprintf(out, "descriptor %d has flags %d\n", fd, flags);
      return 1;
    }
    library_fds++;
  }
  closedir(dir);
  if (library_fds < 2) {
    dprintf(out, "only %d library descriptors were found\n", library_fds);
    return 1;
  }
  snprintf(path, sizeof path, "%s/victim", directory);
  int victim = -1;
  while (victim != 2) {
    victim = open(path, O_WRONLY | O_CREAT | O_APPEND, 0600);
    if (victim < 0 || victim > 2) return 1;
  }
#ifdef TENURE_ENABLE_INJECT
  /* Even a panic must not write to the host's file. */
  tenure_error e;
  tenure_test_inject(1, 0);
  if (tenure_node_session(node, NULL, &e) != TENURE_ERR_PANIC) {
    dprintf(out, "no panic: %s\n", e.message);
    return 1;
  }
#endif
  tenure_node_close(node, TENURE_FOREVER, NULL);
  tenure_node_free(node);
  struct stat s;
  if (stat(path, &s) != 0 || s.st_size != 0) {
    dprintf(out, "the library wrote %ld bytes into the host's file\n", (long)s.st_size);
    return 1;
  }
  return 0;
}

/* The host closes all descriptors above 2, as some daemons do, and then opens its own files. */
static int closed(const char* directory) {
  char path[1024], own[4096], found[4096];
  snprintf(path, sizeof path, "%s/data", directory);
  tenure_node node = busy_node(path, "fd");
  tenure_session session = session_of(node);
  tenure_error e = {0};
  uint64_t token;
  int victims[64];
  static char* json;
  size_t needed;
  memset(own, 'h', sizeof own);
  for (int fd = 3; fd < 1024; fd++) close(fd);
  for (int i = 0; i < 64; i++) {
    snprintf(path, sizeof path, "%s/victim%d", directory, i);
    victims[i] = open(path, O_RDWR | O_CREAT | O_EXCL, 0600);
    CHECK(victims[i] > 2 && write(victims[i], own, sizeof own) == (ssize_t)sizeof own);
  }
  /* The node can no longer persist its locks, and the error explains why. */
  const int32_t status = tenure_session_try_acquire(session, text("after"), NULL, &token, &e);
  CHECK((status == TENURE_ERR_IO || status == TENURE_ERR_POISONED) &&
        strstr(e.message, "closed a descriptor") != NULL);
  CHECK_STATUS(TENURE_ERR_POISONED,
               tenure_session_try_acquire(session, text("after"), NULL, &token, err));
  OK(tenure_node_status(node, fresh(&json), &needed, err));
  CHECK(strstr(json, "\"state\":\"poisoned\"") != NULL);
  tenure_node_close(node, 1000, NULL);
  tenure_node_free(node);
  for (int i = 0; i < 64; i++) {
    /* The host's files are still open and unchanged. */
    CHECK(lseek(victims[i], 0, SEEK_END) == (off_t)sizeof own);
    CHECK(pread(victims[i], found, sizeof found, 0) == (ssize_t)sizeof found &&
          memcmp(found, own, sizeof own) == 0);
  }
  return 0;
}

/* An eventfd of the host takes the number of the event descriptor. All eventfds share one inode, so
 * the library could not tell it from an eventfd of its own. */
static int replaced(void) {
  tenure_node node = open_node("delivery", "fd", NULL);
  int fd, done = 0;
  eventfd_t count;
  OK(tenure_node_event_fd(node, &fd, err));
  CHECK(dup2(eventfd(2, EFD_NONBLOCK), fd) == fd);
  OK(tenure_session_acquire_async(session_of(node), text("k"), NULL, 0, on_done, &done, NULL, err));
  WAIT_UNTIL(tenure_node_dispatch(node, 1, NULL, NULL) == TENURE_OK && done);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  CHECK(eventfd_read(fd, &count) == 0 && count == 2);
  return 0;
}

/* Simulates a kernel that does not wipe memory on fork(). madvise() then either fails (Linux before
 * 4.14) or wrongly reports success (some emulated kernels). */
static void do_not_wipe(int error_code) {
  const struct sock_filter rules[] = {
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_madvise, 0, 3),
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[2])),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, 18 /* MADV_WIPEONFORK */, 0, 1),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | (unsigned)error_code),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  };
  const struct sock_fprog program = {sizeof rules / sizeof rules[0], (struct sock_filter*)rules};
  CHECK(prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
        prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) == 0);
  void* const page = mmap(NULL, 4096, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  CHECK(page != MAP_FAILED && madvise(page, 4096, 18) == (error_code ? -1 : 0));
}

static int in_child(tenure_node node, tenure_session session, tenure_gate gate,
                    const tenure_gate_ref* ref) {
  tenure_permit p;
  uint64_t token = 42;
  static char* buf;
  size_t needed;
  const struct tenure_gate_ref* again;
  CHECK_STATUS(TENURE_ERR_FORKED,
               tenure_session_try_acquire(session, text("mine"), NULL, &token, err));
  CHECK_STATUS(TENURE_ERR_FORKED,
               tenure_session_acquire(session, text("k"), NULL, 10, &token, err));
  CHECK_STATUS(TENURE_ERR_FORKED, tenure_session_release_all(session, NULL, err));
  CHECK_STATUS(TENURE_ERR_FORKED, tenure_session_close(session, err));
  CHECK_STATUS(TENURE_ERR_FORKED, tenure_node_id(node, fresh(&buf), &needed, err));
  CHECK_STATUS(TENURE_ERR_FORKED, tenure_node_status(node, fresh(&buf), &needed, err));
  CHECK_STATUS(TENURE_ERR_FORKED, tenure_node_close(node, TENURE_FOREVER, err));
  CHECK_STATUS(TENURE_ERR_FORKED, tenure_gate_ref_of(gate, &again, err));
  CHECK_STATUS(TENURE_ERR_FORKED, tenure_gate_drain(gate, 10, err));
  CHECK(token == 42);
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_FORKED &&
        tenure_gate_check(ref, NULL) == TENURE_REASON_FORKED);
  tenure_session_release_later(session, text("k"), 1);
  tenure_gate_free(gate);
  tenure_session_free(session);
  tenure_node_free(node);
  /* The child can open its own node, with working threads and logging. */
  tenure_node own = busy_node(NULL, "thread");
  int done = 0;
  OK(tenure_session_acquire_async(session_of(own), text("async"), NULL, 0, on_done, &done, NULL,
                                  err));
  WAIT_UNTIL(__atomic_load_n(&done, __ATOMIC_SEQ_CST));
  OK(tenure_node_close(own, TENURE_FOREVER, err));
  tenure_node_free(own);
  return 0;
}

static void* hammer(void* user) {
  /* Keeps the library's mutexes busy, so that fork() catches them in varying states. */
  tenure_node node = *(tenure_node*)user;
  for (;;) {
    tenure_session s;
    uint64_t token;
    if (tenure_session_open(node, text("hammer"), 10000, &s, NULL) != TENURE_OK) return NULL;
    tenure_session_try_acquire(s, text("h"), NULL, &token, NULL);
    tenure_session_close(s, NULL);
    tenure_session_free(s);
  }
}

static int forks(const char* wipe) {
  if (wipe) do_not_wipe(strcmp(wipe, "rejected") == 0 ? EINVAL : 0);
  tenure_node node = busy_node(NULL, "thread"), other = open_node(NULL);
  tenure_session session = session_of(node);
  tenure_gate gate;
  const tenure_gate_ref* ref;
  tenure_permit p;
  uint64_t nonce, token;
  tenure_heartbeat h = TENURE_HEARTBEAT_INIT;
  tenure_heartbeat_reply r = TENURE_HEARTBEAT_REPLY_INIT;
  OK(tenure_gate_open(node, text("forked"), NULL, &gate, err));
  OK(tenure_gate_ref_of(gate, &ref, err));
  OK(tenure_gate_next_nonce(gate, &nonce, err));
  h.epoch = 1, h.ttl_ms = 300000, h.nonce = nonce;
  OK(tenure_gate_heartbeat(gate, &h, &r, err));
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE &&
        tenure_permit_finish(&p) == TENURE_VERDICT_HELD);

  static char* json;
  size_t needed;
  OK(tenure_node_status(node, fresh(&json), &needed, err));
  CHECK((strstr(json, "fork: gates stay open") != NULL) ==
        (wipe != NULL && strcmp(wipe, "rejected") == 0));

  pthread_t t;
  CHECK(pthread_create(&t, NULL, hammer, &other) == 0);
  for (int i = 0; i < 20; i++) {
    const pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
      alarm(100);
      _exit(in_child(node, session, gate, ref));
    }
    int wait_status;
    CHECK(waitpid(child, &wait_status, 0) == child);
    if (!WIFEXITED(wait_status) || WEXITSTATUS(wait_status) != 0) {
      fprintf(stderr, "child %d exited with status %#x\n", i, (unsigned)wait_status);
      return 1;
    }
  }
  /* The parent is not affected. */
  CHECK(tenure_gate_enter(ref, &p) == TENURE_REASON_NONE &&
        tenure_permit_finish(&p) == TENURE_VERDICT_HELD);
  OK(tenure_session_try_acquire(session, text("mine"), NULL, &token, err));
  OK(tenure_node_close(other, TENURE_FOREVER, err));
  CHECK(pthread_join(t, NULL) == 0);
  tenure_node_free(other);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}

static int exits(void) {
  for (int i = 0; i < 20; i++) {
    const pid_t child = fork();
    CHECK(child >= 0);
    if (child == 0) {
      alarm(100);
      tenure_node node = busy_node(NULL, "thread"), other = open_node(NULL);
      pthread_t t;
      CHECK(pthread_create(&t, NULL, hammer, &other) == 0);
      int done = 0;
      OK(tenure_session_acquire_async(session_of(node), text("k2"), NULL, 0, on_done, &done, NULL,
                                      err));
      if (i % 2)
        exit(7);
      else
        quick_exit(7);
    }
    int wait_status;
    CHECK(waitpid(child, &wait_status, 0) == child);
    if (!WIFEXITED(wait_status) || WEXITSTATUS(wait_status) != 7) {
      fprintf(stderr, "child %d exited with status %#x\n", i, (unsigned)wait_status);
      return 1;
    }
  }
  return 0;
}

int main(int argc, char** argv) {
  CHECK(argc >= 2);
  if (strcmp(argv[1], "threads") == 0) return threads();
  if (strcmp(argv[1], "fds") == 0 && argc == 3) return fds(argv[2]);
  if (strcmp(argv[1], "closed") == 0 && argc == 3) return closed(argv[2]);
  if (strcmp(argv[1], "replaced") == 0) return replaced();
  if (strcmp(argv[1], "fork") == 0) return forks(argc == 3 ? argv[2] : NULL);
  if (strcmp(argv[1], "exit") == 0) return exits();
  return 2;
}
