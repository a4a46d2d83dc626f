// Result output for the C++ benchmarks. bench/README.md describes the format.
#pragma once
#include <algorithm>
#include <cstdio>
#include <vector>

// Returns the median; the upper one if the number of samples is even.
inline double median(std::vector<double> samples) {
  std::sort(samples.begin(), samples.end());
  return samples.empty() ? 0 : samples[samples.size() / 2];
}

// Prints one result, computed from `n` samples, as a JSON line. The strings are not escaped.
inline void report(const char* name, const char* unit, double ours, const char* reference,
                   double ref, size_t n) {
  char ratio[32] = "null";
  if (ref != 0) std::snprintf(ratio, sizeof ratio, "%.4f", ours / ref);
  std::printf(
      "{\"name\": \"%s\", \"unit\": \"%s\", \"ours\": %.3f, \"reference\": \"%s\", "
      "\"ref\": %.3f, \"ratio\": %s, \"n\": %zu}\n",
      name, unit, ours, reference, ref, ratio, n);
  std::fflush(stdout);
}
