package conformance

import (
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"
)

// gap records whether the node offers fewer than all devices.
type gap struct {
	stop         chan struct{}
	done         sync.WaitGroup
	full, lowest int64
}

func (k *kubelet) watchForGaps(resource string, full int64) *gap {
	g := &gap{stop: make(chan struct{}), full: full, lowest: full}
	g.done.Go(func() {
		for {
			select {
			case <-g.stop:
				return
			default:
			}
			g.lowest = min(g.lowest, k.offer(resource).allocatable)
			time.Sleep(200 * time.Microsecond)
		}
	})
	return g
}

// check ends the watch. Kubelet 1.37 keeps two instances side by side, so it must show no gap.
// Older kubelets close the new connection when the old stream ends, and the new instance registers
// again.
func (g *gap) check(t *testing.T) {
	t.Helper()
	close(g.stop)
	g.done.Wait()
	if keepsInstancesSideBySide && g.lowest < g.full {
		t.Errorf("allocatable fell to %d, want %d throughout", g.lowest, g.full)
	}
}

// A rolling update with surge: the new pod is there before the old one goes.
func TestSecondInstanceTakesOver(t *testing.T) {
	onNode(t, "dgx-h100", func(n *node) {
		k := n.startKubelet()
		old := n.startPlugin()
		k.waitFor(gpuResource, 8, 8)
		held := k.mustAdmit(newPod("lives-on", gpuResource, 2))
		for i, end := range []func(*plugin){(*plugin).stop, (*plugin).kill, (*plugin).stop} {
			gaps := k.watchForGaps(gpuResource, 8)
			successor := k.startAnother()
			k.endPlugin(old, end)
			k.settlesAt(gpuResource, 8, 8)
			gaps.check(t)

			pod := k.mustAdmit(newPod(fmt.Sprintf("update-%d", i), gpuResource, 6))
			k.options(held)
			k.end(pod)
			successor.mustRun()
			old = successor
		}
		// The killed instance's sockets were removed. The last one may have several: it registers
		// again if the other one ends at about the same time.
		for _, socket := range n.sockets() {
			old.waitUntilLogged(" endpoint=" + filepath.Base(socket))
		}
	})
}

func (n *node) waitForSockets(count int) {
	n.t.Helper()
	eventually(n.t, patience, fmt.Sprintf("%d plugin sockets", count), func() (bool, string) {
		found := n.sockets()
		return len(found) == count, fmt.Sprintf("there are %q", found)
	})
}

// An update is rolled back, or its pod is killed. The older instance keeps serving.
func TestNewerInstanceEndsFirst(t *testing.T) {
	onNode(t, "dgx-h100", func(n *node) {
		k := n.startKubelet()
		n.startPlugin()
		k.waitFor(gpuResource, 8, 8)
		for i, end := range []func(*plugin){(*plugin).stop, (*plugin).kill} {
			newer := k.startAnother()
			gaps := k.watchForGaps(gpuResource, 8)
			k.endPlugin(newer, end)
			k.staysUsable(fmt.Sprintf("after-newer-one-%d", i))
			gaps.check(t)
		}
	})
}

// The older instance finds only the traces of the newer one, as on a node that is very busy.
func TestNewerInstanceComesAndGoesUnseen(t *testing.T) {
	onNode(t, "dgx-h100", func(n *node) {
		k := n.startKubelet()
		older := n.startPlugin()
		k.waitFor(gpuResource, 8, 8)
		older.waitUntilRegistered()
		older.signal(syscall.SIGSTOP)
		k.endPlugin(k.startAnother(), (*plugin).stop)
		older.signal(syscall.SIGCONT)
		k.staysUsable("afterwards")
	})
}

// Kubelet 1.37 keeps the last list of an ended instance until another instance sends one.
func TestListOfAnEndedInstanceIsReplaced(t *testing.T) {
	onNode(t, "dgx-h100", func(n *node) {
		k := n.startKubelet()
		old := n.startPlugin()
		k.waitFor(gpuResource, 8, 8)
		// This instance ignores faults, so it has no reason to send a list.
		k.startAnother("DP_DISABLE_HEALTHCHECKS=all")
		if keepsInstancesSideBySide {
			k.breakGPU(3)
		} else {
			n.sim("fault", "--gpu", "3", "--xid", "79")
		}
		k.endPlugin(old, (*plugin).stop)
		k.settlesAt(gpuResource, 8, 8)
	})
}

// Three instances and the kubelet restart in turn. In the end an instance must serve.
func TestInstancesAndKubeletInAnyOrder(t *testing.T) {
	onNode(t, "dgx-h100", func(n *node) {
		k := n.startKubelet()
		a, b := n.startPlugin(), n.startPlugin()
		b.waitUntilRegistered() // from now on it handles SIGTERM
		k.waitFor(gpuResource, 8, 8)
		k.restart()
		k.waitFor(gpuResource, 8, 8)
		a.kill()
		k.staysUsable("first-gone")
		c := n.startPlugin()
		k.restart()
		b.stop()
		k.staysUsable("second-gone")
		c.kill()
		n.startPlugin()
		k.restart()
		k.staysUsable("third-gone")
	})
}
