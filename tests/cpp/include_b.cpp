#include <tenure/lock.hpp>
#include <tenure/node.hpp>
#include <tenure/permit.hpp>
#include <tenure.hpp>

uint32_t version_of_b();
uint32_t version_of_b() { return TENURE_VERSION_NUMBER; }
