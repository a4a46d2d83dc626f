/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The complete C API. tenure/base.h describes its conventions.
 *
 * The orchestrator, ThemisDB, groups, replica, shards and catalog headers are experimental.
 * All others are stable.
 */
#ifndef TENURE_H
#define TENURE_H

#include "tenure/base.h"
#include "tenure/reason.h"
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
#include "tenure/shards.h"
#include "tenure/catalog.h"

#endif /* TENURE_H */
