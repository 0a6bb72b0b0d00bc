#include "events.h"

#include <fcntl.h>
#include <glob.h>
#include <poll.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cstdio>

#include "state.h"

namespace standin {
namespace {

struct QueuePath {
  explicit QueuePath(uint32_t descriptor) {
    snprintf(text, sizeof(text), "/dev/standin/queue.%u.%u", ThisProcess(), descriptor);
  }
  char text[64];
};

}  // namespace

void MakeEventQueue(int fd, MakeEventQueueCall& call) {
  const QueuePath path(call.descriptor);
  unlink(path.text);
  mkfifo(path.text, 0600);
  const int queue = RealOpen(path.text, O_RDWR | O_NONBLOCK | O_CLOEXEC);
  if (queue < 0) Die("cannot make %s: %m", path.text);
  dup3(queue, fd, (fcntl(fd, F_GETFD) & FD_CLOEXEC) != 0 ? O_CLOEXEC : 0);
  RealClose(queue);
  call.status = Status::kOk;
}

void RegisterEvent(int gpu, Handle object, const EventParameters& parameters) {
  char path[80];
  snprintf(path, sizeof(path), "/dev/standin/event.%d.%u.%u.%u", gpu, parameters.notifier, object,
           ThisProcess());
  unlink(path);
  if (link(QueuePath(parameters.queue).text, path) != 0) Trace("no queue for %s\n", path);
}

void NextEvent(int fd, NextEventCall& call) {
  const bool found = read(fd, call.event, sizeof(Event)) == sizeof(Event);
  pollfd more{.fd = fd, .events = POLLIN, .revents = 0};
  call.has_more = found && poll(&more, 1, 0) > 0;
  call.status = found ? Status::kOk : Status::kNoEvent;
}

void SendEvent(int gpu, Notifier notifier) {
  char pattern[64];
  snprintf(pattern, sizeof(pattern), "/dev/standin/event.%d.%u.*", gpu,
           static_cast<unsigned>(notifier));
  glob_t found{};
  if (glob(pattern, 0, nullptr, &found) != 0) return;
  for (size_t i = 0; i < found.gl_pathc; ++i) {
    Event event{.object = 0, .notifier = notifier, .xid = 0, .instance = 0};
    sscanf(found.gl_pathv[i], "/dev/standin/event.%*d.%*u.%u", &event.object);
    const int queue = RealOpen(found.gl_pathv[i], O_WRONLY | O_NONBLOCK | O_CLOEXEC);
    if (queue < 0) continue;  // its reader has gone
    if (write(queue, &event, sizeof(event)) < 0) Trace("%s is full\n", found.gl_pathv[i]);
    RealClose(queue);
  }
  globfree(&found);
}

}  // namespace standin
