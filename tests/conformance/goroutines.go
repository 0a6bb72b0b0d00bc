package conformance

import (
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// The device manager does not tell when its goroutines have finished their work, so we read their
// stacks. A stack also names the function that started it, even before the goroutine has run.
const (
	registrationStack = "grpc.(*Server).serveStreams"
	streamStack       = "(*server).connectClient in goroutine"
)

// stacksWith returns the stacks of this process that contain the text.
func stacksWith(text string) []string {
	buffer := make([]byte, 1<<20)
	stacks := strings.Split(string(buffer[:runtime.Stack(buffer, true)]), "\n\n")
	return slices.DeleteFunc(stacks, func(stack string) bool { return !strings.Contains(stack, text) })
}

func waitsForAList(stack string) bool {
	state, _, _ := strings.Cut(stack, "\n")
	return strings.Contains(state, "[select") && strings.Contains(stack, ").RecvMsg(")
}

// waitUntilIdle waits until the kubelet has finished with each list and each end of a stream that
// it has read. It logs them first, then changes its offer, and writes the checkpoint last.
func (k *kubelet) waitUntilIdle() {
	k.n.t.Helper()
	eventually(k.n.t, patience, "every stream waits for a list", func() (bool, string) {
		busy := slices.DeleteFunc(stacksWith(streamStack), waitsForAList)
		return len(busy) == 0, strings.Join(busy, "\n\n")
	})
}

// hangUp ends all connections of this process to plugins, as its exit would.
func (n *node) hangUp() {
	n.t.Helper()
	entries, err := os.ReadDir("/proc/self/fd")
	must(n.t, err)
	for _, entry := range entries {
		fd, err := strconv.Atoi(entry.Name())
		must(n.t, err)
		// These calls fail for other files, and for those that were closed meanwhile.
		peer, _ := syscall.Getpeername(fd)
		if socket, ok := peer.(*syscall.SockaddrUnix); ok && strings.HasPrefix(socket.Name, pluginDir) {
			_ = syscall.Shutdown(fd, syscall.SHUT_RDWR)
		}
	}
}
