ndp_library(NAME os
  SRCS file_snapshot.cc host_fs.cc
  LINUX_SRCS event_loop.cc file.cc file_watch.cc directory_watcher.cc memory.cc process.cc selinux.cc
       mount_table.cc unix_socket.cc
  HDRS event_loop.h file.h file_observer.h file_watch.h directory_watcher.h host_fs.h memory.h part_context.h process.h
       file_snapshot.h mount_table.h selinux.h unique_fd.h unix_socket.h
  DEPS base
  LINK ndp_event Threads::Threads
  TESTS event_loop_test.cc file_test.cc file_watch_test.cc directory_watcher_test.cc host_fs_test.cc
        file_snapshot_test.cc process_test.cc unix_socket_test.cc)
