/* Unusable data directories. Each is rejected with a specific status and a message that names the
 * path, and nothing is created. */
#include <unistd.h>

#include "common.h"

/* A member's directory is unlocked as soon as close returns, even if handles still exist. */
static void reopen_member(const char* base) {
  char path[1024], listen[64], peers[80];
  snprintf(path, sizeof path, "%s/member", base);
  /* No other process uses this loopback address, so its ports are free. */
  const int pid = getpid();
  snprintf(listen, sizeof listen, "127.%d.%d.%d:7000", 64 + (pid >> 16) % 128, (pid >> 8) % 256,
           pid % 256);
  snprintf(peers, sizeof peers, "a=%s", listen);
  const tenure_node_opts* c =
      configured("data_dir = %s\nnode_id = a\nlisten = %s\npeers = %s", path, listen, peers);
  tenure_node first, second;
  OK(tenure_node_open(c, &first, err));
  OK(tenure_node_close(first, TENURE_FOREVER, err));
  OK(tenure_node_open(c, &second, err));
  OK(tenure_node_close(second, TENURE_FOREVER, err));
  tenure_node_free(second);
  tenure_node_free(first);
}

int main(int argc, char** argv) {
  CHECK(argc == 2);
  const char* base = argv[1];
  char path[1024];
  snprintf(path, sizeof path, "%s/missing", base);
  const tenure_node_opts* c = configured("data_dir = %s\ndata_dir_create = false", path);
  tenure_node n = {77};
  tenure_error e;
  const int32_t lost = tenure_node_open(c, &n, &e);
  CHECK(lost == TENURE_ERR_DATA_LOST);
  CHECK(n.id == 77 && strstr(e.message, path) != NULL && access(path, F_OK) != 0);
  /* The parent directory does not exist. */
  snprintf(path, sizeof path, "%s/missing/deeper", base);
  c = configured("data_dir = %s\ndata_dir_create = false", path);
  const int32_t deeper = tenure_node_open(c, &n, &e);
  CHECK(deeper == TENURE_ERR_IO && e.os_errno == ENOENT && n.id == 77);
  /* The path is a regular file. */
  snprintf(path, sizeof path, "%s/file", base);
  FILE* f = fopen(path, "w");
  CHECK(f != NULL && fputs("x", f) >= 0 && fclose(f) == 0);
  c = configured("data_dir = %s\ndata_dir_create = false", path);
  const int32_t file = tenure_node_open(c, &n, &e);
  CHECK(file >= 200 && file < 300 && n.id == 77 && strstr(e.message, path) != NULL);
  /* The directory contains unrelated files. */
  c = configured("data_dir = %s\ndata_dir_create = false", base);
  const int32_t foreign = tenure_node_open(c, &n, &e);
  CHECK(foreign >= 200 && foreign < 300 && n.id == 77 && strstr(e.message, base) != NULL);
  /* The directory is already open. */
  snprintf(path, sizeof path, "%s/data", base);
  c = configured("data_dir = %s", path);
  tenure_node first;
  OK(tenure_node_open(c, &first, err));
  CHECK_STATUS(TENURE_ERR_DATA_LOCKED, tenure_node_open(c, &n, err));
  CHECK(n.id == 77);
  OK(tenure_node_close(first, TENURE_FOREVER, err));
  tenure_node_free(first);
  /* The directory belongs to another node. */
  c = configured("data_dir = %s\nnode_id = somebody-else", path);
  CHECK_STATUS(TENURE_ERR_DATA_FOREIGN, tenure_node_open(c, &n, err));
  CHECK(n.id == 77);
  reopen_member(base);
  return 0;
}
