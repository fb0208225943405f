package relay

import (
	"errors"
	"fmt"
	"slices"
)

// The relay can be restarted without losing connections. On exit, it passes its sockets and its state to Config.StoreSockets, for example
// to systemd's file descriptor store.
//
// Each socket is stored under a key, which is its descriptor number in the old process. The next process gets it back under that key, but
// with a new number. For example, {7: 3} means that the old descriptor 7 has become 3.
//
// In the saved state, RuntimeFiles holds the descriptors of the files in the runtime directory: the lock file and two Unix sockets.

// stateKey is the key of the file with the saved state. It differs from all descriptor numbers, and from noFD (-1).
const stateKey = -2

// saveForRestart passes the state and all sockets to storeSockets. The event loops must have stopped.
// The lock file is not passed, because the next process takes the lock itself.
func (r *relay) saveForRestart(storeSockets func(map[int]int) error) error {
	resumeLoops := r.pause()
	defer resumeLoops()
	saved := r.save()
	// r.save is made for an upgrade, in which the process replaces its binary in place. A restart creates a new process instead. That process
	// does not inherit the upgrade count, the TLS child processes or the lock, so clear them.
	saved.Upgrades = 0
	saved.Children = nil
	saved.RuntimeFiles.Lock = noFD
	file, err := saved.write()
	if err != nil {
		return err
	}
	fds := map[int]int{stateKey: int(file.Fd())}
	for fd := range r.descriptors() {
		fds[fd] = fd
	}
	delete(fds, r.files.Lock)
	return errors.Join(storeSockets(fds), file.Close())
}

// resumeAfterRestart restores the state and the connections of the previous process. kept maps the keys to descriptors of this process.
func (r *relay) resumeAfterRestart(dir string, kept map[int]int) error {
	fd, found := kept[stateKey]
	if !found {
		return errors.New("its state is missing")
	}
	saved, err := readState(fd)
	if err != nil {
		return err
	}
	if saved.Format != StateFormat {
		return fmt.Errorf("its state has the format %q, and this binary reads %q", saved.Format, StateFormat)
	}
	if missing := saved.renumber(kept); missing > 0 {
		return fmt.Errorf("%d of its sockets are missing", missing)
	}
	if saved.RuntimeFiles, err = saved.RuntimeFiles.open(dir); err != nil { // Takes the lock, and reuses the Unix sockets.
		return err
	}
	if err := r.restore(saved); err != nil {
		return err
	}
	r.log.Info("restarted; all connections go on")
	return nil
}

// renumber replaces the old process's descriptor numbers with those of this process. kept maps each old number to the new one. The result
// is the number of descriptors that kept lacks.
func (s *state) renumber(kept map[int]int) (missing int) {
	newFD := func(oldFD int) int {
		fd, found := kept[oldFD]
		if found {
			return fd
		}
		if oldFD != noFD {
			missing++
		}
		return noFD
	}
	// These are the Unix sockets for the daemon's requests and for the connections that nginx hands over.
	s.RuntimeFiles.Control, s.RuntimeFiles.Intake = newFD(s.RuntimeFiles.Control), newFD(s.RuntimeFiles.Intake)
	listeners := map[int]port{}
	for fd, p := range s.Listeners {
		listeners[newFD(fd)] = p
	}
	s.Listeners = listeners
	for i, d := range s.HandoverConns { // connections from nginx whose message has not been read yet
		s.HandoverConns[i] = handoverConn(newFD(int(d)))
	}
	for _, saved := range s.Services { // TCP connections have two sockets, and UDP sessions one.
		for _, c := range slices.Concat(saved.Connections, saved.AwaitingTLS) {
			c.Front.FD, c.Back.FD = newFD(c.Front.FD), newFD(c.Back.FD)
		}
		for _, u := range saved.Sessions {
			u.PeerFD = newFD(u.PeerFD)
		}
	}
	return missing
}
