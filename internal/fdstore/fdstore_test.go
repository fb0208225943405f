package fdstore

import (
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// The test plays the role of systemd: it receives the carriers (the sockets that hold the stored descriptors) from Put, and passes
// them back.
// Every descriptor must return under its original key. test/system/boot tests with the real systemd.
func TestDescriptorsKeepTheirKeys(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	t.Setenv(socketVariable, path)
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path})
	must(t, err)
	defer systemd.Close()
	// expectNotification reads a message that must start with want, and returns the attached files.
	hears := func(want string) (files []*os.File) {
		text, control := make([]byte, 256), make([]byte, 2048)
		n, controlLength, _, _, err := systemd.ReadMsgUnix(text, control)
		if err != nil || !strings.HasPrefix(string(text[:n]), want) {
			t.Fatalf("systemd got %q, %v", text[:n], err)
		}
		messages, _ := unix.ParseSocketControlMessage(control[:controlLength])
		for i := range messages {
			fds, _ := unix.ParseUnixRights(&messages[i])
			for _, fd := range fds {
				files = append(files, os.NewFile(uintptr(fd), name))
			}
		}
		return files
	}

	// Even keys get the read end of a pipe, and odd keys get the write end. The access mode of a returned descriptor (O_RDONLY is 0,
	// O_WRONLY is 1) must therefore equal key&1.
	var ends [2]int
	must(t, unix.Pipe2(ends[:], unix.O_CLOEXEC))
	put := map[int]int{}
	for key := -2; key < 3*perMessage; key++ {
		put[key] = ends[key&1]
	}
	must(t, Put(put))
	closeAll(ends[:])

	taken, err := unload(hears("FDSTORE=1"))
	must(t, err)
	defer closeAll(slices.Collect(maps.Values(taken)))
	hears("FDSTOREREMOVE=1")
	for key := range put {
		fd, found := taken[key]
		if flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0); !found || err != nil || flags&unix.O_ACCMODE != key&1 {
			t.Fatalf("key %d: found %t, flags %#x, %v", key, found, flags, err)
		}
	}
}

// With a minimal send buffer, only some descriptors fit into the carrier. fillCarrier must return exactly the keys of the others.
func TestAFullCarrierLeavesTheRestToTheNext(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	must(t, unix.SetsockoptInt(pair[1], unix.SOL_SOCKET, unix.SO_SNDBUF, 1))
	put, taken := map[int]int{}, map[int]int{}
	for key := range 8 * perMessage {
		put[key] = unix.Stderr
	}
	rest, err := fill(pair[1], slices.Sorted(maps.Keys(put)), put)
	must(t, err)
	closeAll(pair[1:])
	must(t, empty(pair[0], taken))
	closeAll(append(slices.Collect(maps.Values(taken)), pair[0]))
	if len(taken) == 0 || len(rest) == 0 || rest[0] != len(taken) || len(taken)+len(rest) != len(put) {
		t.Errorf("of %d descriptors, %d have arrived and %d are left", len(put), len(taken), len(rest))
	}
}
