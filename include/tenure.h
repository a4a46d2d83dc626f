/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * The stable C API. tenure/base.h describes its conventions.
 *
 * Every function of these headers is stable. The other C headers are experimental, and say so
 * at their top. Include them by name.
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
#include "tenure/fence.h"
#include "tenure/granter.h"
#include "tenure/lock_service.h"
#include "tenure/orchestrator.h"
#include "tenure/group_watch.h"
#include "tenure/replica.h"

#endif /* TENURE_H */
