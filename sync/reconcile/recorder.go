package reconcile

import (
	"time"

	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/nginxconf"
	"headgate/gateway/plan"
)

// maxEdits limits the length of Push.Edits, so that recording a large push stays cheap.
const maxEdits = 50

// Recorder keeps a history of nginx reloads and of pushes, the updates that need no reload. It is called on the loop's goroutine and must
// not block. The argument pass is the number of the reconciliation pass, so a reload and the push that needed it have the same number.
type Recorder interface {
	Reloaded(pass uint64, r Reload)
	Pushed(pass uint64, p Push)
}

// Push describes a push that the proxy has committed.
type Push struct {
	Time     time.Time
	Took     time.Duration
	Revision uint64
	// Objects is the number of added, changed and removed objects. Edits lists up to maxEdits of them, virtual hosts first.
	Objects int
	Edits   []Edit
	// The routes in Edits refer to their profiles (sets of nginx settings) by name. Config defines these profiles, and Default is the profile
	// of the routes that name none.
	Config  nginxconf.Config
	Default model.Profile
	// State has the unchanged objects to which Edits may refer. It is large, so do not keep it.
	State luastate.State
}

// Edit has the JSON of one object before and after a push. The JSON may contain secrets, and must not be modified.
type Edit struct {
	Pointer string // the object's name, such as "host/example.com"
	Existed bool
	// Before is nil if the object is new or its old version is unknown. After is nil if the object was removed.
	Before, After []byte
}

func (l *Loop) noteReload(r Reload) {
	l.nextStatus.LastReload = r
	if l.cfg.Recorder != nil {
		l.cfg.Recorder.Reloaded(l.nextStatus.Passes, r)
	}
}

// prepareHistoryEntry must run before a push, while the old versions of the objects are still available. It returns a function that stores
// the entry in the history. Call that function once nginx has committed the push.
//
// The proxy stores each object's JSON under its hash, and a "pointer" maps the object's name, such as "host/example.com", to that hash.
// state is the new state, l.proxy is the state that the proxy has now, and delta lists the pointers to set and to delete.
func (l *Loop) prepareHistoryEntry(state luastate.State, delta plan.Delta) (onCommit func()) {
	if l.cfg.Recorder == nil {
		return func() {}
	}
	entry := Push{
		Time: time.Now(), Objects: len(delta.SetPointers) + len(delta.DeletePointers),
		Config: l.proxy.applied.Config, Default: l.conf.stored.Default, State: state,
	}
	addEdit := func(objectName, hash string) {
		if len(entry.Edits) == maxEdits {
			return
		}
		oldHash, existed := l.proxy.applied.Pointers[objectName]
		e := Edit{
			Pointer: objectName, Existed: existed,
			Before: findBody(l.proxy.applied.State, objectName, oldHash), After: findBody(state, objectName, hash),
		}
		if existed && e.Before == nil { // for example after a restart, when only the state log on disk has the old version
			e.Before, _ = l.cfg.StateLog.Body(oldHash) // after an error, the edit is listed without the old version
		}
		entry.Edits = append(entry.Edits, e)
	}
	addEditsWhere := func(matches func(objectName string) bool) {
		for _, objectName := range delta.DeletePointers {
			if matches(objectName) {
				addEdit(objectName, "")
			}
		}
		for _, set := range delta.SetPointers {
			if matches(set.Name) {
				addEdit(set.Name, set.Hash)
			}
		}
	}
	// Edits has room for only maxEdits entries. Users know the hosts best, so these come before upstreams and certificates.
	addEditsWhere(luastate.IsHostOrSNI)
	addEditsWhere(func(objectName string) bool { return !luastate.IsHostOrSNI(objectName) })
	return func() {
		entry.Revision = l.proxy.applied.Revision
		entry.Took = time.Since(entry.Time)
		l.cfg.Recorder.Pushed(l.nextStatus.Passes, entry)
	}
}

func findBody(s luastate.State, objectName, hash string) []byte {
	if o := s.Find(objectName); o != nil && o.Hash == hash {
		return o.Body
	}
	return nil
}
