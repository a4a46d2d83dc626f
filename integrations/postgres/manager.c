// Asks the failover manager whether it has chosen this server as the primary.
//
// Problem. A restored backup has everything that a promoted standby has: the system identifier, the
// timeline history, the settings, and on the same machine even the node ID. Comparing a name with
// Patroni's leader key therefore cannot tell the two apart.
//
// Algorithm. tenure.manager_command prints the start time of the postmaster that the manager runs,
// and succeeds if that server is the manager's primary. Patroni's GET /primary does both.
//
// Why it is safe. The start time has microsecond resolution and is not read from any file, so a
// copy cannot inherit it. A copy that runs the command learns about the original, not about itself.

#include <postgres.h>

#include <fcntl.h>
#include <postmaster/interrupt.h>
#include <signal.h>
#include <spawn.h>
#include <sys/wait.h>
#include <unistd.h>
#include <utils/fmgrprotos.h>
#include <utils/timestamp.h>

#include "pg_tenure.h"

#define COMMAND_TIMEOUT_MS 5000
#define OUTPUT_MAX 65536
#define JSON_FIELD "\"postmaster_start_time\""

// Returns 0 or an error number. The command gets a process group, so that all of it can be killed.
static int spawn_command(int output_fd, pid_t* pid) {
  char* arguments[] = {"sh", "-c", manager_command, NULL};
  posix_spawn_file_actions_t actions;
  posix_spawnattr_t attributes;
  posix_spawn_file_actions_init(&actions);
  posix_spawn_file_actions_adddup2(&actions, output_fd, STDOUT_FILENO);
  posix_spawn_file_actions_adddup2(&actions, output_fd, STDERR_FILENO);
  posix_spawnattr_init(&attributes);
  posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETPGROUP);
  int failure = posix_spawn(pid, "/bin/sh", &actions, &attributes, arguments, environ);
  posix_spawnattr_destroy(&attributes);
  posix_spawn_file_actions_destroy(&actions);
  return failure;
}

// Returns the output of the command, or why there is none.
static char* wait_for_command(pid_t pid, int output_fd, int* status) {
  char* output = palloc0(OUTPUT_MAX + 1);
  size_t length = 0;
  TimestampTz start = GetCurrentTimestamp();
  while (!ShutdownRequestPending && !has_elapsed(start, COMMAND_TIMEOUT_MS)) {
    bool has_exited = waitpid(pid, status, WNOHANG) == pid;
    ssize_t count = read(output_fd, output + length, OUTPUT_MAX - length);
    if (count > 0) length += count;
    if (has_exited) return output;
    pg_usleep(5000);
  }
  kill(-pid, SIGKILL);
  waitpid(pid, status, 0);
  return psprintf("no response in %d ms", COMMAND_TIMEOUT_MS);
}

// popen() would wait forever for a manager that is frozen.
static char* run_command(int* status) {
  int ends[2];
  if (pipe2(ends, O_CLOEXEC | O_NONBLOCK) != 0) return psprintf("cannot create a pipe: %m");
  pid_t pid;
  int failure = spawn_command(ends[1], &pid);
  char* output = failure ? psprintf("cannot start a shell: %s", strerror(failure))
                         : wait_for_command(pid, ends[0], status);
  close(ends[0]);
  close(ends[1]);
  return output;
}

// Reads a timestamp from the JSON field, or else from the first line. Returns 0 if there is none.
static TimestampTz parse_start_time(const char* output) {
  char text[64];
  const char* field = strstr(output, JSON_FIELD);
  int count =
      field ? sscanf(field, JSON_FIELD " : \"%63[^\"]", text) : sscanf(output, "%63[^\n]", text);
  if (count != 1) return 0;
  volatile TimestampTz time = 0;
  MemoryContext context = CurrentMemoryContext;
  PG_TRY();
  {
    time = DatumGetTimestampTz(DirectFunctionCall3(
        timestamptz_in, CStringGetDatum(text), ObjectIdGetDatum(InvalidOid), Int32GetDatum(-1)));
  }
  PG_CATCH();
  {
    MemoryContextSwitchTo(context);
    FlushErrorState();
  }
  PG_END_TRY();
  return time;
}

ManagerView manager_ask(char** output) {
  int status = -1;
  *output = run_command(&status);
  TimestampTz start_time = parse_start_time(*output);
  if (start_time == 0) return MANAGER_NO_RESPONSE;
  if (start_time != PgStartTime) return MANAGER_OTHER_SERVER;
  return status == 0 ? MANAGER_PRIMARY : MANAGER_NOT_PRIMARY;
}
