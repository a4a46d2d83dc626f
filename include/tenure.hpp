/// @file
/// The complete C++17 API. tenure/base.hpp describes its conventions. To compile faster, include
/// only the headers that you need.
///
/// The orchestrator, schedule, ThemisDB, groups, replica, route, shards and catalog headers are
/// experimental. All others are stable.
#ifndef TENURE_HPP
#define TENURE_HPP

#include "tenure/base.hpp"
#include "tenure/catalog.hpp"
#include "tenure/cluster.hpp"
#include "tenure/distributed_lock.hpp"
#include "tenure/fence.hpp"
#include "tenure/future.hpp"
#include "tenure/gate.hpp"
#include "tenure/granter.hpp"
#include "tenure/groups.hpp"
#include "tenure/lock.hpp"
#include "tenure/lock_service.hpp"
#include "tenure/node.hpp"
#include "tenure/orchestrator.hpp"
#include "tenure/permit.hpp"
#include "tenure/replica.hpp"
#include "tenure/route.hpp"
#include "tenure/schedule.hpp"
#include "tenure/shards.hpp"
#include "tenure/themis.hpp"

#endif  // TENURE_HPP
