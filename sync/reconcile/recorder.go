package reconcile

import (
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
)

// maxEdits bounds the objects that a Push lists, so that recording a large push stays cheap.
const maxEdits = 50

// Recorder is notified of reloads and pushes. It is called on the loop's goroutine and must not block. A reload and the push that needed it
// have the same pass number.
type Recorder interface {
	Reloaded(pass uint64, r Reload)
	Pushed(pass uint64, p Push)
}

// Push describes a push that the proxy has committed.
type Push struct {
	Time     time.Time
	Took     time.Duration
	Revision uint64
	// Objects counts what was added, changed or removed. Edits lists some or all of it, hosts first.
	Objects int
	Edits   []Edit
	// Config and Default hold the profiles that the bodies name.
	Config  nginxconf.Config
	Default model.Profile
}

// Edit is one object before and after a push. The bodies may hold secrets, and are never changed.
type Edit struct {
	Pointer string
	Existed bool
	// Before is nil for a new object, and where the old version is not known. After is nil for a removed one.
	Before, After []byte
}

// noteReload records a reload that succeeded or failed.
func (l *Loop) noteReload(r Reload) {
	l.now.LastReload = r
	if l.cfg.Recorder != nil {
		l.cfg.Recorder.Reloaded(l.now.Passes, r)
	}
}

// recordPush collects the old bodies while they are still there, and returns what to call after the commit.
func (l *Loop) recordPush(state luastate.State, delta plan.Delta) (committed func()) {
	if l.cfg.Recorder == nil {
		return func() {}
	}
	p := Push{Time: time.Now(), Objects: len(delta.Set) + len(delta.Delete), Config: l.applied.Config, Default: l.storedConfig.Default}
	add := func(pointer, hash string) {
		if len(p.Edits) == maxEdits {
			return
		}
		old, existed := l.applied.Pointers[pointer]
		e := Edit{Pointer: pointer, Existed: existed, Before: bodyIn(l.applied.State, pointer, old), After: bodyIn(state, pointer, hash)}
		if existed && e.Before == nil {
			e.Before, _ = l.cfg.StateLog.Body(old) // without it, the edit is listed without its details
		}
		p.Edits = append(p.Edits, e)
	}
	for _, referring := range []bool{true, false} {
		for _, pointer := range delta.Delete {
			if luastate.Referring(pointer) == referring {
				add(pointer, "")
			}
		}
		for _, set := range delta.Set {
			if luastate.Referring(set.Name) == referring {
				add(set.Name, set.Hash)
			}
		}
	}
	return func() {
		p.Revision = l.applied.Revision
		p.Took = time.Since(p.Time)
		l.cfg.Recorder.Pushed(l.now.Passes, p)
	}
}

// bodyIn returns the body under a pointer if it has that hash.
func bodyIn(s luastate.State, pointer, hash string) []byte {
	if o := s.Find(pointer); o != nil && o.Hash == hash {
		return o.Body
	}
	return nil
}
