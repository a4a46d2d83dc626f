// Automatic failover for unmodified Redis and Valkey, as a host of an `async` replica group.
//
// Tenure elects the primary. The module reports the server's log position and health, changes its
// role on request, and keeps it from acknowledging writes without the lease.
//
// Each file uses only those above it in this header, and module.c uses all of them. Unless a
// comment says otherwise, a function runs on Redis's main thread.
#ifndef TENURE_REDIS_MODULE_H
#define TENURE_REDIS_MODULE_H

#include <redismodule.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <tenure/replica.h>

static inline tenure_bytes bytes(const char* text) { return (tenure_bytes){text, strlen(text)}; }

// server.c: the server's commands and settings

// Executes a command, and exits if that fails, because the server would be left unfenced.
#define CALL(ctx, ...) RedisModule_FreeCallReply(checked(RedisModule_Call(ctx, __VA_ARGS__)))
RedisModuleCallReply* checked(RedisModuleCallReply* reply);
// Returns a copy of a string or error reply, which the caller frees.
char* reply_text(RedisModuleCallReply* reply);
bool info_equals(RedisModuleServerInfoData* info, const char* field, const char* value);
bool server_is_primary(RedisModuleCtx* ctx);
bool server_has_keys(RedisModuleCtx* ctx);
long long server_info_number(RedisModuleCtx* ctx, const char* section, const char* field);

// The server's own settings, as of the last server_read_settings().
extern struct server_settings {
  bool is_append_only, stops_on_save_error;
  long replica_priority;
} server_settings;

// Returns false, with the reason, if the module cannot control this server. Changes nothing.
bool server_check(RedisModuleCtx* ctx, tenure_error* err);
// Replaces the defaults that do not suit a replica group.
void server_configure(RedisModuleCtx* ctx);
// Undoes a change to a setting that the module depends on.
void server_enforce_settings(RedisModuleCtx* ctx);
void server_read_settings(RedisModuleCtx* ctx);
// Refuses new TCP connections. Call server_resume_listening() before any client's command runs,
// because CONFIG REWRITE would make the change permanent.
void server_pause_listening(RedisModuleCtx* ctx);
// Does nothing unless listening is paused.
void server_resume_listening(RedisModuleCtx* ctx);

// clients.c: closing connections, which makes Sentinel clients ask for the primary again

void clients_start(RedisModuleCtx* ctx);
// Remembers the sender of a command until the next clients_close_writers().
void clients_on_command(RedisModuleCommandFilterCtx* command);
// Also withholds the replies that are still buffered.
void clients_close_all(RedisModuleCtx* ctx);
// Spares a client that has sent SHUTDOWN, which would conclude that the server has exited.
void clients_close_others(RedisModuleCtx* ctx);
// Closes the connections that wait for the server: blocked clients, subscribers and caches.
void clients_close_waiting(RedisModuleCtx* ctx);
// Closes the connections whose writes this replica has rejected since the last call.
void clients_close_writers(RedisModuleCtx* ctx);

// gate.c: the write path

// No write is admitted before gate_attach().
void gate_start(RedisModuleCtx* ctx);
void gate_attach(const tenure_gate_ref* group_gate);
// Ends the permit, and stops gating writes.
void gate_stop(RedisModuleCtx* ctx);
void gate_renew_permit(RedisModuleCtx* ctx);
// Ends the permit, so that the gate can drain before the next gate_renew_permit().
void gate_release_permit(RedisModuleCtx* ctx);
// Notices the writes that send no keyspace notification. Too slow for every iteration.
void gate_look_for_writes(RedisModuleCtx* ctx);
bool gate_has_permit(void);
// Returns whether the module may add a record of its own to the replication stream.
bool gate_may_replicate(void);
void gate_disconnect_clients(RedisModuleCtx* ctx);

// position.c: the log position

tenure_position position_read(RedisModuleCtx* ctx);
// Returns the epoch as of the last position_read().
uint64_t position_epoch(void);
// Appends the record of an epoch. Returns false, and logs the cause, if it cannot.
bool position_write_epoch(RedisModuleCtx* ctx, uint64_t epoch);
void position_on_loading(uint64_t phase);

// health.c: whether the server can serve

// The handle may be opened later.
void health_start(RedisModuleCtx* ctx, const tenure_replica* own_replica);
void health_stop(RedisModuleCtx* ctx);
void health_report(RedisModuleCtx* ctx, bool has_assigned_role);
// Returns why the server cannot serve, or NULL.
const char* health_problem(void);
// Returns whether the server is at `maxclients`, or has recently turned a client away.
bool health_refuses_clients(void);
void health_on_loading(uint64_t phase);

// host.c: Tenure's callbacks, and the server's role

extern const tenure_replica_host host_callbacks;
void host_start(RedisModuleCtx* ctx);
// Lets the main thread wait for Tenure: until host_thaw(), the position is fixed, and a server that
// receives `follow` counts as detached. The server must execute no command meanwhile.
void host_freeze(RedisModuleCtx* ctx);
void host_thaw(void);
// Returns whether the snapshot that has just begun is that of a shutdown.
bool host_is_saving_to_exit(RedisModuleCtx* ctx);
// Freezes the host permanently.
void host_stop(RedisModuleCtx* ctx);

#endif  // TENURE_REDIS_MODULE_H
