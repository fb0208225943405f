package relay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"headgate/gateway/model"
)

// The relay can switch to a new binary without dropping a connection. upgrade writes the relay's state as JSON to an in-memory file, and
// calls execve with all sockets still open. The new binary then reads that file in resumeAfterUpgrade.
//
// Some JSON keys differ from their field names. They must not change, because the state passes between different releases.

// StateFormat is the version of the state that the relay passes to its new binary in an upgrade. When a binary is run with the flag
// FormatFlag, it prints the versions that it can read.
const (
	StateFormat = "1"
	FormatFlag  = "state-formats"
)

const stateFDEnvVar = "RELAY_STATE_FD"

// state holds everything that the next binary or process needs to keep serving the open sockets. If you add a file descriptor to it,
// also handle that descriptor in state.renumber, which translates descriptor numbers when a new process takes over.
type state struct {
	Format        string          `json:"Format"`
	Upgrades      int             `json:"Upgrades"`
	Table         []byte          `json:"Table"`
	RuntimeFiles  runtimeFiles    `json:"Folder"`
	HandoverConns []handoverConn  `json:"Deliveries"`
	Listeners     map[int]port    `json:"Listeners"` // by file descriptor
	Services      []*serviceState `json:"Services"`
	Children      []int           `json:"Children"` // PIDs of the TLS child processes
}

type serviceState struct {
	Stream   Stream       `json:"Stream"`
	Removed  time.Time    `json:"Removed"` // when the stream was removed from the configuration, or zero
	Counters StreamStatus `json:"Counters"`
	// StickyClients has the endpoint to which session affinity has bound each client IP. It is for a stream with a single backend.
	StickyClients map[netip.Addr]binding `json:"Bound"`
	Connections   []*connection          `json:"Connections"`
	Sessions      []*session             `json:"Sessions"`
	// StickyClientsByBackend replaces StickyClients if the stream has a weighted list of backends (Stream.Backends).
	StickyClientsByBackend map[model.UpstreamID]map[netip.Addr]binding `json:"BoundTo"`
	// AwaitingTLS lists the connections whose TLS handshake is not done yet. They are kept out of Connections for the case of a downgrade: a
	// release without TLS support would forward them unencrypted, but it ignores this field.
	AwaitingTLS []*connection `json:"Securing"`
}

// upgrade replaces the running program with the given binary (execve). The process keeps its PID and all its sockets. upgrade returns
// only if it fails.
func (r *relay) upgrade(ctx context.Context, binary string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	args := slices.Concat(os.Args[1:], []string{"--" + FormatFlag})
	formats, err := exec.CommandContext(ctx, binary, args...).Output()
	if err != nil {
		return fmt.Errorf("try the new binary: %w", err)
	}
	if !slices.Contains(strings.Fields(string(formats)), StateFormat) {
		return errors.New("the new binary cannot take over connections; stop the stream process, and start it again")
	}
	resume := r.pause()
	defer resume()
	r.accessLog.flush(r.log)
	file, err := r.save().write()
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }() // closing an in-memory file loses no data
	r.setDescriptorFlags(0)             // clears FD_CLOEXEC, so that the sockets survive execve
	defer r.setDescriptorFlags(unix.FD_CLOEXEC)
	stateVariable := stateFDEnvVar + "=" + strconv.Itoa(int(file.Fd()))
	return unix.Exec(binary, os.Args, append(os.Environ(), stateVariable))
}

func (s *state) write() (*os.File, error) {
	fd, err := unix.MemfdCreate("relay-state", 0)
	if err != nil {
		return nil, fmt.Errorf("save the state: %w", err)
	}
	file := os.NewFile(uintptr(fd), "state")
	if err := json.NewEncoder(file).Encode(s); err != nil {
		return nil, errors.Join(fmt.Errorf("save the state: %w", err), file.Close())
	}
	return file, nil
}

func readState(fd int) (*state, error) {
	file := os.NewFile(uintptr(fd), "state")
	s := new(state)
	fromStart := io.NewSectionReader(file, 0, math.MaxInt64) // Writing has left the file's offset at its end.
	err := json.NewDecoder(fromStart).Decode(s)
	return s, errors.Join(err, file.Close())
}

func (r *relay) setDescriptorFlags(flags int) {
	for fd := range r.descriptors() {
		_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETFD, flags) // cannot fail for an open descriptor
	}
}

func (r *relay) save() *state {
	out := &state{
		Format: StateFormat, Upgrades: r.upgrades + 1, Table: r.tableJSON,
		RuntimeFiles: r.files, Listeners: map[int]port{}, Children: r.tlsChild.pids,
	}
	savedByService := map[*service]*serviceState{}
	stateOf := func(s *service) *serviceState {
		if savedByService[s] == nil {
			savedByService[s] = s.save()
			out.Services = append(out.Services, savedByService[s])
		}
		return savedByService[s]
	}
	for _, s := range r.services {
		stateOf(s) // Save the service even if it has no open connection.
	}
	for fd, owner := range r.descriptors() {
		switch owner := owner.(type) {
		case handoverConn:
			out.HandoverConns = append(out.HandoverConns, owner)
		case *listener:
			out.Listeners[fd] = owner.port
		case *session:
			s := stateOf(owner.service)
			s.Sessions = append(s.Sessions, owner)
		case *side:
			c := owner.conn
			s := stateOf(c.service)
			if owner != &c.Front {
				continue // Save each connection only once, at its client side (Front).
			}
			backendHandshakePending := c.PeerTLS && !c.Connected
			if c.Handshake != nil || backendHandshakePending {
				s.AwaitingTLS = append(s.AwaitingTLS, c)
			} else {
				s.Connections = append(s.Connections, c)
			}
		}
	}
	return out
}

func (s *service) save() *serviceState {
	out := &serviceState{
		Stream: s.Stream, Removed: s.removedAt, Counters: s.status(),
		StickyClientsByBackend: map[model.UpstreamID]map[netip.Addr]binding{},
	}
	for _, b := range s.split.backends {
		if b.Upstream == "" { // A stream without Stream.Backends has a single unnamed backend.
			out.StickyClients = b.balancer.bindingsByClient
		} else {
			out.StickyClientsByBackend[b.Upstream] = b.balancer.bindingsByClient
		}
	}
	return out
}

func (r *relay) resumeAfterUpgrade(fdText string) error {
	fd, err := strconv.Atoi(fdText)
	if err != nil {
		return fmt.Errorf("%s: %w", stateFDEnvVar, err)
	}
	previous, err := readState(fd)
	if err = errors.Join(err, os.Unsetenv(stateFDEnvVar)); err != nil {
		return err
	}
	if err := r.restore(previous); err != nil {
		return err
	}
	r.log.Info("upgraded; all connections go on")
	return nil
}

// restore rebuilds the relay from a saved state, and registers all sockets with epoll again. epoll then reports the events that
// occurred in the meantime.
func (r *relay) restore(previous *state) error {
	r.upgrades = previous.Upgrades
	r.files = previous.RuntimeFiles
	r.tlsChild.pids = previous.Children
	var errs []error
	for fd, p := range previous.Listeners {
		li := r.ensureListener(p)
		li.fd = fd
		errs = append(errs, r.openListener(li))
	}
	for _, handover := range previous.HandoverConns {
		handover.register(r.loops[0]) // The connections do not remember their event loop, so the first loop takes them.
	}
	for _, saved := range previous.Services {
		errs = append(errs, r.restoreService(saved)...)
	}
	r.setDescriptorFlags(unix.FD_CLOEXEC) // upgrade has cleared this flag for execve
	if previous.Table != nil {
		errs = append(errs, r.loadTable(previous.Table))
	}
	return errors.Join(errs...)
}

func (r *relay) restoreService(saved *serviceState) (errs []error) {
	svc := r.ensureService(saved.Stream.Key)
	svc.Stream = saved.Stream
	svc.removedAt = saved.Removed
	const maxStickyClients = 0 // a placeholder; the real limit is set when the caller loads the Table
	svc.split.update(svc.allBackends(), maxStickyClients)
	for _, b := range svc.split.backends {
		// Only one of the two saved maps has entries: StickyClientsByBackend if the stream has a list of backends, and otherwise StickyClients.
		maps.Copy(b.balancer.bindingsByClient, saved.StickyClients)
		maps.Copy(b.balancer.bindingsByClient, saved.StickyClientsByBackend[b.Upstream])
	}
	svc.restore(saved.Counters)
	for i, c := range slices.Concat(saved.Connections, saved.AwaitingTLS) {
		c.service = svc
		c.backend = svc.split.findOrEmpty(c.Upstream)
		svc.acquire()
		errs = append(errs, c.register(r.loops[i%len(r.loops)]))
	}
	for _, udpSession := range saved.Sessions {
		l := r.loopsOf(svc.port())[0] // A UDP port has exactly one event loop.
		udpSession.service = svc
		udpSession.backend = svc.split.findOrEmpty(udpSession.Upstream)
		svc.acquire()
		udpSession.register(l, r.ensureListener(svc.port()))
		errs = append(errs, l.watch(udpSession.PeerFD, unix.EPOLLIN, udpSession))
	}
	return errs
}
