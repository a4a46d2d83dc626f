// The server log: timestamped lines on stderr, or in the file given by --logfile.
#pragma once

#include <string>

namespace kvgate {

enum class LogLevel { kDebug, kInfo, kWarning, kError };

// Sends the log to `path` from now on; false when it cannot be opened.
bool log_to_file(const std::string& path);

// Writes one line. Thread-safe.
void log_line(LogLevel level, const std::string& text);

}  // namespace kvgate
