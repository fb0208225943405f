package conntrack

import (
	"math"
	"net/netip"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"headgate/internal/realtime"
	"headgate/test/kit/netns"
)

func numberedKey(n int) Key {
	client := netip.AddrFrom4([4]byte{10, byte(n >> 16), byte(n >> 8), byte(n)})
	return Key{Protocol: unix.IPPROTO_UDP, Client: netip.AddrPortFrom(client, 5000), Service: netip.MustParseAddrPort("192.0.2.100:53")}
}

func addWithMark(t *testing.T, table *Table, k Key, mark uint32) {
	t.Helper()
	reply := Key{Protocol: k.Protocol, Client: k.Service, Service: k.Client}
	err := table.request(msgNew, unix.NLM_F_CREATE|unix.NLM_F_EXCL, k, nil,
		reply.encodeTuple(ctaReply), encodeUint32(ctaTimeout, 3600), encodeUint32(ctaMark, mark))
	if err != nil {
		t.Fatal(err)
	}
}

func TestListVisitsTheFlowsWithAllBitsOfTheMark(t *testing.T) {
	netns.Require(t)
	table := openTable(t, netns.New(t))
	for n, mark := range []uint32{0, Stale, Mark, Mark | Active, Mark | Active | 1} {
		addWithMark(t, table, numberedKey(n), mark)
	}
	for mark, want := range map[uint32][]Key{
		Mark:          {numberedKey(2), numberedKey(3), numberedKey(4)},
		Mark | Active: {numberedKey(3), numberedKey(4)},
	} {
		var got []Key
		err := table.List(mark, func(f Flow) { got = append(got, f.Key) })
		slices.SortFunc(got, func(a, b Key) int { return a.Client.Compare(b.Client) })
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("the mark %#x lists %v (%v), want %v", mark, got, err, want)
		}
	}
}

func TestALargeTableWithoutMatchesIsListedInShortSteps(t *testing.T) {
	netns.Require(t)
	table := openTable(t, netns.New(t))
	entries := min(240_000, tableCapacity(t)*95/100) // A small virtual machine has a smaller table.
	for n := range entries {
		addWithMark(t, table, numberedKey(n), Mark)
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	// A step is the CPU time between two yields, so it includes the whole of any system call.
	var stepBegan, longestStep time.Duration
	endStep := func() {
		now := threadCPUTime(t)
		stepBegan, longestStep = now, max(longestStep, now-stepBegan)
	}
	defer realtime.OnYield(endStep)()
	progressCalls := 0
	table.OnProgress(func() { progressCalls++ })
	// The best run counts, because interrupts and a hypervisor only add time.
	const runs = 3
	longest, total := time.Duration(math.MaxInt64), time.Duration(math.MaxInt64)
	for range runs {
		began := threadCPUTime(t)
		stepBegan, longestStep = began, 0
		if err := table.List(Mark|Active, func(f Flow) { t.Errorf("%v is listed", f.Key) }); err != nil {
			t.Fatal(err)
		}
		endStep()
		longest, total = min(longest, longestStep), min(total, stepBegan-began)
	}
	t.Logf("%d entries take %s, and the longest step %s", entries, total, longest)
	// The second limit applies on an emulated CPU, where everything is many times slower.
	if limit := max(20*time.Millisecond, total/25); longest > limit {
		t.Errorf("a step takes %s, want at most %s", longest, limit)
	}
	if progressCalls < runs*entries/100 {
		t.Errorf("%d listings of %d entries report their progress only %d times", runs, entries, progressCalls)
	}
}

func tableCapacity(t *testing.T) int {
	t.Helper()
	text, err := os.ReadFile("/proc/sys/net/netfilter/nf_conntrack_max")
	if err != nil {
		t.Fatal(err)
	}
	capacity, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	return capacity
}

func threadCPUTime(t *testing.T) time.Duration {
	t.Helper()
	var spent unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &spent); err != nil {
		t.Fatal(err)
	}
	return time.Duration(spent.Nano())
}
