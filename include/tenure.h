/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The stable C API. tenure/base.h describes its conventions.
 *
 * The headers for shards, the catalog, gossip and statements are experimental. Include them by
 * name.
 */
#ifndef TENURE_H
#define TENURE_H

#include "tenure/base.h"
#include "tenure/reason.h"
#include "tenure/permit.h"
#include "tenure/node.h"
#include "tenure/session.h"
#include "tenure/lock.h"
#include "tenure/gate.h"
#include "tenure/handover.h"
#include "tenure/shared_gate.h"
#include "tenure/fence.h"
#include "tenure/granter.h"
#include "tenure/lock_service.h"
#include "tenure/cluster.h"
#include "tenure/orchestrator.h"
#include "tenure/themis.h"
#include "tenure/groups.h"
#include "tenure/replica.h"

#endif /* TENURE_H */
