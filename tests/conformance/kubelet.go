package conformance

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/klog/v2"
	"k8s.io/kubernetes/pkg/kubelet/cm/containermap"
	"k8s.io/kubernetes/pkg/kubelet/cm/devicemanager"
)

// kubelet plays the parts of a kubelet around its device manager: it knows the pods of the node,
// asks for admission as the kubelet does, and reads the capacity for the node's status.
type kubelet struct {
	n       *node
	policy  string
	manager deviceManager

	mu   sync.Mutex
	pods []*v1.Pod // admitted and not ended
}

// Marks in the log. A real kubelet would have written nothing between its death and the next start.
const (
	kubeletStarts = "test: a kubelet starts"
	kubeletDies   = "test: the kubelet dies"
)

// startKubelet starts a kubelet with the topology policy "none".
func (n *node) startKubelet() *kubelet { return n.startKubeletWith("none") }

func (n *node) startKubeletWith(topologyPolicy string) *kubelet {
	n.t.Helper()
	k := &kubelet{n: n, policy: topologyPolicy}
	k.start(nil)
	n.kubelet = k
	return k
}

// start starts the kubelet with no state except the checkpoint in the plugin directory.
func (k *kubelet) start(running []*v1.Pod) {
	k.n.t.Helper()
	manager, err := newDeviceManager([]int{0, 1}, k.policy)
	must(k.n.t, err)
	containers, runningIDs := containermap.NewContainerMap(), sets.New[string]()
	for _, pod := range running {
		for _, container := range pod.Spec.Containers {
			id := string(pod.UID) + "/" + container.Name
			containers.Add(string(pod.UID), container.Name, id)
			runningIDs.Insert(id)
		}
	}
	k.manager = manager
	klog.Info(kubeletStarts)
	must(k.n.t, manager.start(k.activePods, allSourcesReady{}, containers, runningIDs))
}

// die ends the kubelet as if its process had exited: registration stops before the plugin notices.
// The device manager's own Stop disconnects plugins first and accepts registrations a moment
// longer. A plugin that registered then would stay connected to the stopped manager, which still
// exists in this process.
func (k *kubelet) die() {
	k.n.t.Helper()
	klog.Info(kubeletDies)
	if err := os.Remove(filepath.Join(pluginDir, "kubelet.sock")); !errors.Is(err, fs.ErrNotExist) {
		must(k.n.t, err)
	}
	must(k.n.t, k.manager.stop())
	eventually(k.n.t, patience, "no registration is under way", func() (bool, string) {
		left := stacksWith(registrationStack)
		return len(left) == 0, strings.Join(left, "\n\n")
	})
	// Stop misses the stream of a registration that was under way, and in 1.34 that of one that was
	// replaced. With each list, such a stream would overwrite the checkpoint of the next kubelet.
	eventually(k.n.t, patience, "no stream is left", func() (bool, string) {
		k.n.hangUp()
		left := stacksWith(streamStack)
		return len(left) == 0, strings.Join(left, "\n\n")
	})
}

// restart ends this kubelet and starts its successor in the same folder. The pods go on running.
func (k *kubelet) restart() {
	k.n.t.Helper()
	k.die()
	k.start(k.activePods())
}

func (k *kubelet) activePods() []*v1.Pod {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.pods)
}

// admit decides on a pod as the kubelet does, one container after the other.
func (k *kubelet) admit(pod *v1.Pod) error {
	k.n.t.Helper()
	// The checkpoint for the last list may not be written yet. It would replace the one with this pod.
	k.waitUntilIdle()
	k.mu.Lock()
	if !slices.Contains(k.pods, pod) {
		k.pods = append(k.pods, pod)
	}
	k.mu.Unlock()
	result := k.manager.admit(pod)
	if result.Admit {
		return nil
	}
	k.forget(pod)
	return fmt.Errorf("%s: %s", result.Reason, result.Message)
}

func (k *kubelet) mustAdmit(pod *v1.Pod) *v1.Pod {
	k.n.t.Helper()
	if err := k.admit(pod); err != nil {
		k.n.t.Fatalf("pod %s was rejected: %v", pod.Name, err)
	}
	return pod
}

// end lets a pod terminate: its devices are free afterwards.
func (k *kubelet) end(pods ...*v1.Pod) {
	for _, pod := range pods {
		k.forget(pod)
	}
	k.manager.freeDevicesOfEndedPods()
}

func (k *kubelet) forget(pod *v1.Pod) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.pods = slices.DeleteFunc(k.pods, func(p *v1.Pod) bool { return p.UID == pod.UID })
}

// devicesOf lists, sorted, the ids of a resource that the first container of a pod holds.
func (k *kubelet) devicesOf(pod *v1.Pod, resource string) []string {
	return sortedIDs(k.manager.devices.GetDevices(string(pod.UID),
		pod.Spec.Containers[0].Name)[resource])
}

// healthyIDs lists, sorted, the ids of a resource that could be handed out.
func (k *kubelet) healthyIDs(resource string) []string {
	return sortedIDs(k.manager.healthyDevices()[resource])
}

func sortedIDs(devices devicemanager.DeviceInstances) []string {
	ids := []string{}
	for id := range devices {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// offer holds the counts of one resource in the node's status.
type offer struct {
	known                 bool
	capacity, allocatable int64
}

func (o offer) String() string {
	if !o.known {
		return "the kubelet does not know the resource"
	}
	return fmt.Sprintf("capacity %d, allocatable %d", o.capacity, o.allocatable)
}

func (k *kubelet) offer(resource string) offer {
	capacity, allocatable, _ := k.manager.capacity()
	c, known := capacity[v1.ResourceName(resource)]
	a := allocatable[v1.ResourceName(resource)]
	return offer{known, c.Value(), a.Value()}
}

// waitFor waits until the node offers a resource in these numbers.
func (k *kubelet) waitFor(resource string, capacity, allocatable int64) {
	k.n.t.Helper()
	k.waitForWithin(patience, resource, capacity, allocatable)
}

func (k *kubelet) waitForWithin(limit time.Duration, resource string, capacity, allocatable int64) {
	k.n.t.Helper()
	want := offer{true, capacity, allocatable}
	eventually(k.n.t, limit, fmt.Sprintf("%s: %v", resource, want), func() (bool, string) {
		now := k.offer(resource)
		return now == want, now.String()
	})
}

// staysAt fails when the node's offer of a resource changes within the span.
func (k *kubelet) staysAt(span time.Duration, resource string, capacity, allocatable int64) {
	k.n.t.Helper()
	want := offer{true, capacity, allocatable}
	throughout(k.n.t, span, fmt.Sprintf("%s: %v", resource, want), func() (bool, string) {
		now := k.offer(resource)
		return now == want, now.String()
	})
}

// settlesAt waits until the node has offered these numbers for a while without a break. Just after a
// plugin has ended, its list may still be in force.
func (k *kubelet) settlesAt(resource string, capacity, allocatable int64) {
	k.n.t.Helper()
	// It counts looks instead of time, so that a pause of this process proves nothing.
	want, looks := offer{true, capacity, allocatable}, 0
	eventually(k.n.t, patience, fmt.Sprintf("%s stays at %v", resource, want), func() (bool, string) {
		now := k.offer(resource)
		if looks++; now != want {
			looks = 0
		}
		return looks > int(settled/pause), now.String()
	})
}

// untilLogged runs act, and waits until the kubelet has logged the message once more and acted on it.
func (k *kubelet) untilLogged(message string, act func()) {
	k.n.t.Helper()
	count := func() int {
		klog.Flush()
		log, err := os.ReadFile(k.n.klog)
		must(k.n.t, err)
		return strings.Count(string(log), message)
	}
	before := count()
	act()
	eventually(k.n.t, patience, "the kubelet logs "+message, func() (bool, string) {
		return count() > before, "it has not"
	})
	k.waitUntilIdle()
}

// endPlugin ends a registered plugin, and waits until the kubelet has noticed.
func (k *kubelet) endPlugin(p *plugin, end func(*plugin)) {
	k.n.t.Helper()
	k.untilLogged("ListAndWatch ended unexpectedly", func() { end(p) })
}

// startAnother starts a further plugin and waits until the kubelet has its list.
func (k *kubelet) startAnother(args ...string) (p *plugin) {
	k.n.t.Helper()
	k.untilLogged("State pushed for device plugin", func() {
		p = k.n.startPlugin(args...)
		// The older instance may send a list meanwhile, so check the new instance itself too.
		p.waitUntilRegistered()
	})
	return p
}

// noFailedRegistration checks that no running kubelet failed to connect to a plugin's socket. Each
// failure costs the node ten seconds.
func (k *kubelet) noFailedRegistration() {
	k.n.t.Helper()
	klog.Flush()
	log, err := os.ReadFile(k.n.klog)
	must(k.n.t, err)
	running := false
	for line := range strings.Lines(string(log)) {
		// A dead kubelet of 1.34 goes on connecting in this process, to a socket that the plugin has
		// rightly removed.
		running = strings.Contains(line, kubeletStarts) || running && !strings.Contains(line, kubeletDies)
		// It is not a failure if the call is canceled, or the kubelet closes the client itself.
		canceled := strings.Contains(line, "context canceled") ||
			strings.Contains(line, "the client connection is closing")
		if running && !canceled && strings.Contains(line, "Error connecting to device plugin client") {
			k.n.t.Errorf("a registration failed: %s", line)
		}
	}
}

// options are what the container runtime would get for the first container of a pod.
func (k *kubelet) options(pod *v1.Pod) *devicemanager.DeviceRunContainerOptions {
	k.n.t.Helper()
	options, err := k.manager.runOptions(pod, &pod.Spec.Containers[0])
	if err != nil {
		k.n.t.Fatalf("start a container of pod %s: %v", pod.Name, err)
	}
	return options
}

// env returns one variable of those in options.
func env(options *devicemanager.DeviceRunContainerOptions, name string) (string, bool) {
	for _, variable := range options.Envs {
		if variable.Name == name {
			return variable.Value, true
		}
	}
	return "", false
}

// allSourcesReady says that the kubelet has heard of all its pods.
type allSourcesReady struct{}

func (allSourcesReady) AddSource(string) {}
func (allSourcesReady) AllReady() bool   { return true }

// withoutCrash runs code that used to crash the kubelet. A panic fails the test.
func withoutCrash(t *testing.T, what string, run func()) {
	t.Helper()
	defer func() {
		if fault := recover(); fault != nil {
			t.Fatalf("the kubelet crashed in %s: %v", what, fault)
		}
	}()
	run()
}
