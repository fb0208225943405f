package lastgood

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/snapshot"
)

// Log is the pushed state on disk; *statelog.Log is.
type Log interface {
	Held() (pointers map[string]string, bodies map[string]int)
	Body(hash string) ([]byte, error)
}

// State is what the state log holds when the daemon starts. It is served until a source has been read completely.
type State struct {
	luastate.Held
	// Pushed is when it was written last; zero where there was none.
	Pushed time.Time
}

// Written says when the state log at path was written last. It is asked before the log is opened, which may write.
func Written(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// ReadState sums up a state log. An error reports on a part that could not be read; the rest is there.
func ReadState(log Log, written time.Time) (State, error) {
	pointers, _ := log.Held()
	held, err := luastate.Sum(pointers, log.Body)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil // replaced since: there is a newer state now
	}
	return State{Held: held, Pushed: written}, err
}

// Served are the Ingresses whose routes the state holds; never nil.
func (s State) Served() []snapshot.Key {
	keys := make([]snapshot.Key, len(s.Ingresses))
	for i, owner := range s.Ingresses {
		keys[i] = snapshot.Key(owner)
	}
	return keys
}
