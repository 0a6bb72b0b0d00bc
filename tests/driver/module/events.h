// A descriptor that gets events becomes a FIFO. Each registration is a link to that FIFO, named
// /dev/standin/event.GPU.NOTIFIER.OBJECT.PROCESS. So any process can send, and kernel.py does too.
#pragma once

#include "interface.h"

namespace standin {

void MakeEventQueue(int fd, MakeEventQueueCall& call);
void RegisterEvent(int gpu, Handle object, const EventParameters& parameters);
void NextEvent(int fd, NextEventCall& call);
void SendEvent(int gpu, Notifier notifier);

}  // namespace standin
