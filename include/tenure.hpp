/// @file
/// The stable C++17 API. tenure/base.hpp describes its conventions. To compile faster, include
/// only the headers that you need.
///
/// The few experimental classes and methods of these headers say so. The other C++ headers are
/// experimental as a whole, except for tenure/rocksdb/gated_db.hpp. Include them by name.
#ifndef TENURE_HPP
#define TENURE_HPP

#include "tenure/base.hpp"
#include "tenure/distributed_lock.hpp"
#include "tenure/fence.hpp"
#include "tenure/future.hpp"
#include "tenure/gate.hpp"
#include "tenure/granter.hpp"
#include "tenure/groups.hpp"
#include "tenure/heartbeat_lease.hpp"
#include "tenure/lock.hpp"
#include "tenure/lock_service.hpp"
#include "tenure/node.hpp"
#include "tenure/orchestrator.hpp"
#include "tenure/permit.hpp"
#include "tenure/replica.hpp"
#include "tenure/schedule.hpp"

#endif  // TENURE_HPP
