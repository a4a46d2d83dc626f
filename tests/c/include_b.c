#include "tenure/route.h"
#include "tenure/permit.h"
#include "tenure.h"

uint32_t version_of_b(void);
uint32_t version_of_b(void) { return TENURE_VERSION_NUMBER; }
