package manifeststore

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"headgate/api"
	"headgate/gateway/snapshot"
	"headgate/internal/textfile"
	"headgate/sync/source/manifests"
	"headgate/sync/source/pluginfile"
)

// Request names the manifest to change, and who asks.
type Request struct {
	Name, By string
	// IfMatch and IfNoneMatch are the preconditions of HTTP; "" is none.
	IfMatch, IfNoneMatch string
	// Plugin says that the text for Put is a plugin. MayInstall allows changes to plugins.
	Plugin, MayInstall bool
}

// Draft is a change that is not stored yet. From making one until its Commit, the caller lets no other change through.
type Draft struct {
	Version Version
	// Changed is false if the manifest has that content already. Version is the current one then.
	Changed bool
	// Snapshot is everything that would be served.
	Snapshot *snapshot.Snapshot
	// Objects are those of this manifest.
	Objects []manifests.Object
	// Plugin is nil unless the manifest is one.
	Plugin *snapshot.Plugin

	record record
	next   state
}

// Put drafts a manifest with that text, in place of the one of the same name.
func (o *Overlay) Put(r Request, text []byte) (*Draft, error) {
	text, err := textfile.Decode(text)
	if err != nil || !utf8.Valid(text) {
		return nil, api.Errorf(http.StatusUnprocessableEntity, "the manifest is neither UTF-8 nor UTF-16 text: send YAML or JSON in UTF-8")
	}
	if r.Plugin && !strings.HasSuffix(r.Name, pluginfile.Extension) {
		return nil, api.Errorf(http.StatusBadRequest, "a plugin is stored under the name of its file: write %s.lua", r.Name)
	}
	return o.draft(r, record{Version: Version{Plugin: r.Plugin}, Text: string(text)})
}

// Delete drafts the removal of a manifest.
func (o *Overlay) Delete(r Request) (*Draft, error) {
	if _, known := (*o.state.Load())[r.Name]; !known {
		return nil, notFound(r.Name)
	}
	return o.draft(r, record{Version: Version{Deleted: true}})
}

// Rollback drafts a new version with the content of an earlier one; 0 is the latest that has any.
func (o *Overlay) Rollback(r Request, to int) (*Draft, error) {
	history, err := o.History(r.Name)
	if err != nil {
		return nil, err
	}
	for i, v := range history {
		if to == 0 && i > 0 && !v.Deleted && !v.Damaged {
			to = v.Version
		}
	}
	if to == 0 {
		return nil, api.Errorf(http.StatusConflict, "%s has no earlier version: `headgate delete %[1]s` removes it", r.Name)
	}
	old, err := o.content(r.Name, to)
	if err != nil {
		return nil, err
	}
	return o.draft(r, record{Version: Version{RollbackTo: to, Plugin: old.Plugin}, Text: old.Text})
}

func (o *Overlay) draft(r Request, next record) (*Draft, error) {
	all := *o.state.Load()
	current := all[r.Name]
	if err := r.check(current); err != nil {
		return nil, err
	}
	if (current.Plugin || next.Plugin) && !r.MayInstall {
		return nil, api.Errorf(http.StatusForbidden, "a plugin runs beside all TLS keys, so only root may change one: run the command on the host, with sudo")
	}
	if !current.exists() && !next.Deleted && len(o.List()) >= maxManifests {
		return nil, api.Errorf(http.StatusConflict, "this host has %d manifests: put more objects into each", maxManifests)
	}
	base, err := o.lastBase()
	if err != nil {
		return nil, err
	}
	if stored, err := o.disk.read(r.Name, current.Version.Version); err == nil && !stored.Damaged && stored.Deleted == next.Deleted &&
		stored.Plugin == next.Plugin && stored.Text == next.Text {
		return &Draft{Version: current.Version}, nil
	}
	next.Name, next.Version.Version, next.Time, next.By = r.Name, current.Version.Version+1, time.Now().UTC(), r.By
	next.Created = map[string]time.Time{}
	for _, object := range current.objects {
		next.Created[object.ID()] = object.Metadata().Created
	}
	m := next.parse()
	m.Objects, next.Objects = len(m.objects), len(m.objects)
	if m.plugin != nil {
		if other := base.Plugin(m.plugin.Name); other != nil && current.plugin == nil {
			return nil, Refuse(http.StatusConflict, "the plugin is installed already", []string{other.Origin + " defines it: change it there, or remove that file"})
		}
	} else if !next.Deleted {
		if err := readable(m.objects, m.faults); err != nil {
			return nil, err
		}
	}
	added := slices.DeleteFunc(slices.Clone(m.objects), func(object manifests.Object) bool { return !next.Created[object.ID()].IsZero() })
	if err := unclaimed(all.over(base), added); err != nil {
		return nil, err
	}
	d := &Draft{Version: m.Version, Changed: true, Objects: m.objects, Plugin: m.plugin, record: next, next: maps.Clone(all)}
	d.next[r.Name] = m
	d.Snapshot = d.next.over(base)
	return d, nil
}

func (r Request) check(current manifest) error {
	if err := CheckName(r.Name); err != nil {
		return err
	}
	matches := func(header string) bool {
		return current.exists() && slices.ContainsFunc(strings.Split(header, ","), func(tag string) bool {
			tag = strings.TrimPrefix(strings.TrimSpace(tag), "W/") // a proxy that compresses weakens tags
			return tag == "*" || tag == current.ETag()
		})
	}
	switch {
	case r.IfMatch != "" && !current.exists():
		return api.Errorf(http.StatusPreconditionFailed, "%s does not exist, so nothing is changed", r.Name)
	case r.IfMatch != "" && !matches(r.IfMatch), matches(r.IfNoneMatch):
		return api.Errorf(http.StatusPreconditionFailed, "%s is at version %s, by %s, so nothing is changed: read it again", r.Name, current.ETag(), current.By)
	}
	return nil
}

func (o *Overlay) lastBase() (*snapshot.Snapshot, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.base == nil {
		return nil, api.Errorf(http.StatusServiceUnavailable, "the daemon has not read its source since it started, so it cannot check a change: see `headgate status`")
	}
	return o.base, nil
}

// readable refuses a text with any mistake, and an empty one, which is what a failed pipe delivers.
func readable(objects []manifests.Object, faults []snapshot.Fault) error {
	var mistakes []string
	for _, f := range faults {
		if !f.Warning || len(objects) == 0 {
			mistakes = append(mistakes, strings.TrimSpace(f.Origin+" "+f.Kind+" "+f.Key.String())+": "+f.Message)
		}
	}
	if len(objects)+len(mistakes) == 0 {
		mistakes = []string{"it holds no object: to remove a manifest, delete it"}
	}
	return Refuse(http.StatusUnprocessableEntity, "the manifest cannot be read", mistakes)
}

// unclaimed refuses objects that are defined elsewhere.
func unclaimed(s *snapshot.Snapshot, objects []manifests.Object) error {
	var taken []string
	for _, o := range alsoIn(s, objects) {
		kind, _ := snapshot.KindNamed(o.Kind)
		owner := cmp.Or(kind.Find(s, o.Metadata().Key).Metadata().Origin, "the cluster")
		taken = append(taken, fmt.Sprintf("%s %s: %s defines it already: change it there, or write another name", o.Metadata().Origin, o.ID(), owner))
	}
	return Refuse(http.StatusConflict, "objects are defined elsewhere", taken)
}

// Refuse makes the error for a change with mistakes; nil if there are none.
func Refuse(status int, why string, mistakes []string) error {
	const most = 100
	if len(mistakes) == 0 {
		return nil
	}
	if len(mistakes) > most {
		mistakes = append(mistakes[:most:most], fmt.Sprintf("and %d more", len(mistakes)-most))
	}
	return &api.Error{Status: status, Message: "nothing is changed: " + why, Details: mistakes}
}

// Commit stores a draft that has Changed, and has it served. After an error everything is as it was.
func (o *Overlay) Commit(d *Draft) error {
	if err := o.disk.write(d.record); err != nil {
		return api.Errorf(http.StatusInsufficientStorage, "nothing is changed: the manifest cannot be stored: %v", err)
	}
	// What cannot be removed now is tried again by a later change.
	_ = o.disk.prune(d.Version.Name, keptVersions)
	deleted := slices.DeleteFunc(slices.Collect(maps.Values(d.next)), manifest.exists)
	slices.SortFunc(deleted, func(a, b manifest) int { return b.Time.Compare(a.Time) })
	for _, m := range deleted[min(keptDeleted, len(deleted)):] {
		if o.disk.prune(m.Name, 0) == nil {
			delete(d.next, m.Name)
		}
	}
	o.state.Store(&d.next)
	o.Notify()
	return nil
}

// Purge removes all but the current version from the disk.
func (o *Overlay) Purge(v Version) error { return o.disk.prune(v.Name, 1) }

// WhatIf returns what would be served with the objects of a text. Each takes the place and the age of the one of its name.
func (o *Overlay) WhatIf(text []byte) (*snapshot.Snapshot, error) {
	base, err := o.lastBase()
	if err != nil {
		return nil, err
	}
	served := o.Store.Over(base)
	m := record{Version: Version{Name: "what-if", Time: time.Now()}, Text: string(text)}.parse()
	for _, object := range alsoIn(served, m.objects) {
		kind, _ := snapshot.KindNamed(object.Kind)
		*object.Metadata() = *kind.Find(served, object.Metadata().Key).Metadata()
	}
	return patch(served, m.objects, m.faults), nil
}
