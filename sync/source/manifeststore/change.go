package manifeststore

import (
	"cmp"
	"fmt"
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

// A change takes two steps: Put, Delete or Rollback validates it and returns a Draft, and Commit stores that Draft.
//
// The "base" is the snapshot of the objects from the cluster or the manifest folders.

// Request describes a change by `headgate apply`, `delete` or `rollback`. Name is the stored manifest, and By is the user.
type Request struct {
	Name, By string
	// IfMatch and IfNoneMatch are the HTTP precondition headers, or "".
	IfMatch, IfNoneMatch string
	// Plugin means that the text for Put is a Lua plugin. MayChangePlugins is true if the user may change plugins.
	Plugin, MayChangePlugins bool
}

// Draft is a validated change that is not stored yet. The caller must not allow another change between creating and committing it.
type Draft struct {
	Version Version
	// Changed is false if the manifest already has this content. Version is then the current version.
	Changed bool
	// Snapshot holds all objects that would be served after the change.
	Snapshot *snapshot.Snapshot
	// Objects holds only the objects of this manifest.
	Objects []manifests.Object
	// Plugin is set if the manifest is a Lua plugin.
	Plugin *snapshot.Plugin

	record    record    // the version as it is written to disk
	nextState *contents // all manifests after the change
}

func (o *Overlay) Put(r Request, text []byte) (*Draft, error) {
	text, err := textfile.Decode(text)
	if err != nil || !utf8.Valid(text) {
		return nil, api.Errorf(http.StatusUnprocessableEntity,
			"the manifest is neither UTF-8 nor UTF-16 with a byte order mark: send YAML or JSON in UTF-8")
	}
	if r.Plugin && !strings.HasSuffix(r.Name, pluginfile.Extension) {
		return nil, api.Errorf(http.StatusBadRequest, "a plugin is stored under the name of its file: write %s.lua", r.Name)
	}
	return o.newDraft(r, record{Version: Version{Plugin: r.Plugin}, Text: string(text)})
}

func (o *Overlay) Delete(r Request) (*Draft, error) {
	if _, known := o.state.Load().byName[r.Name]; !known {
		return nil, notFound(r.Name)
	}
	return o.newDraft(r, record{Version: Version{Deleted: true}})
}

// Rollback returns a Draft for a new version that restores the content of the version with the number `to`. If `to` is 0, it restores the
// latest earlier version that is neither a deletion nor damaged.
func (o *Overlay) Rollback(r Request, to int) (*Draft, error) {
	history, err := o.History(r.Name)
	if err != nil {
		return nil, err
	}
	if to == 0 {
		to = latestUsableEarlierVersion(history)
	}
	if to == 0 {
		return nil, api.Errorf(http.StatusConflict, "%s has no earlier version: `headgate delete %[1]s` removes it", r.Name)
	}
	old, err := o.readContent(r.Name, to)
	if err != nil {
		return nil, err
	}
	return o.newDraft(r, record{Version: Version{RollbackTo: to, Plugin: old.Plugin}, Text: old.Text})
}

func latestUsableEarlierVersion(history []Version) int {
	for i, v := range history {
		if isCurrent := i == 0; !isCurrent && !v.Deleted && !v.Damaged {
			return v.Version
		}
	}
	return 0
}

// newDraft validates the next version of a manifest, and computes the state that would result. The caller sets only the content of next,
// and newDraft fills in the rest.
func (o *Overlay) newDraft(r Request, next record) (*Draft, error) {
	currentState := o.state.Load()
	current := currentState.byName[r.Name] // for a new manifest, the zero value, whose version number is 0
	if err := r.checkPreconditions(current); err != nil {
		return nil, err
	}
	changesPlugin := current.Plugin || next.Plugin
	if changesPlugin && !r.MayChangePlugins {
		return nil, api.Errorf(http.StatusForbidden,
			"plugins run in the process that holds all TLS keys, so only root may change one: run the command on the host, with sudo")
	}
	createsManifest := !current.exists() && !next.Deleted
	if createsManifest && currentState.byName.countExisting() >= maxManifests {
		return nil, api.Errorf(http.StatusConflict, "this host has reached its limit of %d manifests: put more objects into each manifest",
			maxManifests)
	}
	base, err := o.lastBase()
	if err != nil {
		return nil, err
	}
	currentNumber := current.Version.Version
	if o.hasSameContent(r.Name, currentNumber, next) { // Applying the same content again creates no version.
		return &Draft{Version: current.Version}, nil
	}
	next.Name = r.Name
	next.Version.Version = currentNumber + 1
	next.Time = time.Now().UTC()
	next.By = r.By
	// Existing objects keep their creation times, because the older object wins a conflict.
	next.Created = map[string]time.Time{}
	for _, object := range current.objects {
		next.Created[object.ID()] = object.Metadata().Created
	}
	nextParsed := next.parse()
	objectCount := len(nextParsed.objects)
	nextParsed.ObjectCount = objectCount // nextParsed has a copy of next's metadata, so both need the count.
	next.ObjectCount = objectCount
	if err := checkContent(nextParsed, current, base); err != nil {
		return nil, err
	}
	// Objects that are new in this manifest must not exist in the cluster, the folders or another manifest. next.Created lists exactly the
	// objects that the manifest already had.
	existedBefore := func(object manifests.Object) bool { return !next.Created[object.ID()].IsZero() }
	added := slices.DeleteFunc(slices.Clone(nextParsed.objects), existedBefore)
	servedNow := o.merger.merge(base, currentState.objects)
	if err := checkNoConflicts(servedNow, added); err != nil {
		return nil, err
	}
	d := &Draft{
		Version: nextParsed.Version, Changed: true, Objects: nextParsed.objects, Plugin: nextParsed.plugin,
		record: next, nextState: currentState.with(nextParsed),
	}
	d.Snapshot = o.merger.merge(base, d.nextState.objects)
	return d, nil
}

func (o *Overlay) hasSameContent(name string, version int, next record) bool {
	stored, err := o.disk.read(name, version)
	if err != nil || stored.Damaged {
		return false
	}
	return stored.Deleted == next.Deleted && stored.Plugin == next.Plugin && stored.Text == next.Text
}

func checkContent(parsed, current parsedManifest, base *snapshot.Snapshot) error {
	if parsed.Deleted {
		return nil
	}
	if parsed.plugin == nil { // a YAML manifest, or a plugin that could not be parsed
		return checkObjectsAndFaults(parsed.objects, parsed.faults)
	}
	isNewPlugin := current.plugin == nil
	if other := base.Plugin(parsed.plugin.Name); other != nil && isNewPlugin {
		return Refuse(http.StatusConflict, "the plugin is installed already", []string{
			other.Origin + " defines it: change it there, or remove that file",
		})
	}
	return nil
}

func (m parsedManifest) matchesETags(header string) bool {
	if !m.exists() {
		return false
	}
	for tag := range strings.SplitSeq(header, ",") {
		tag = strings.TrimPrefix(strings.TrimSpace(tag), "W/") // A proxy that compresses responses turns ETags into weak ones.
		if tag == "*" || tag == m.ETag() {
			return true
		}
	}
	return false
}

func (r Request) checkPreconditions(current parsedManifest) error {
	if err := CheckName(r.Name); err != nil {
		return err
	}
	if r.IfMatch != "" && !current.exists() {
		return api.Errorf(http.StatusPreconditionFailed, "%s does not exist, so nothing is changed", r.Name)
	}
	ifMatchFails := r.IfMatch != "" && !current.matchesETags(r.IfMatch)
	ifNoneMatchFails := current.matchesETags(r.IfNoneMatch)
	if ifMatchFails || ifNoneMatchFails {
		return api.Errorf(http.StatusPreconditionFailed, "%s is now at version %s, written by %s, so nothing is changed: read it again",
			r.Name, current.ETag(), current.By)
	}
	return nil
}

func (o *Overlay) lastBase() (*snapshot.Snapshot, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.base == nil {
		return nil, api.Errorf(http.StatusServiceUnavailable,
			"the daemon has not read its source since it started, so it cannot check a change: see `headgate status`")
	}
	return o.base, nil
}

// An empty manifest is rejected too, because that is what a failed shell pipe delivers.
func checkObjectsAndFaults(objects []manifests.Object, faults []snapshot.Fault) error {
	var mistakes []string
	for _, f := range faults {
		// Warnings normally do not reject a manifest. But if no object was parsed, list them too, because they may explain why.
		if !f.Warning || len(objects) == 0 {
			mistakes = append(mistakes, strings.TrimSpace(f.Origin+" "+f.Kind+" "+f.Key.String())+": "+f.Message)
		}
	}
	if len(objects)+len(mistakes) == 0 {
		mistakes = []string{"it holds no object: to remove a manifest, delete it"}
	}
	return Refuse(http.StatusUnprocessableEntity, "the manifest cannot be read", mistakes)
}

func checkNoConflicts(s *snapshot.Snapshot, objects []manifests.Object) error {
	var taken []string
	for _, o := range objectsExistingIn(s, objects) {
		kind, _ := snapshot.KindNamed(o.Kind)
		existing := kind.Find(s, o.Metadata().Key)
		owner := cmp.Or(existing.Metadata().Origin, "the cluster")
		taken = append(taken,
			fmt.Sprintf("%s %s: %s defines it already: change it there, or write another name", o.Metadata().Origin, o.ID(), owner))
	}
	return Refuse(http.StatusConflict, "objects are defined elsewhere", taken)
}

// Refuse returns an API error that lists the mistakes of a change, or nil if there are none.
func Refuse(status int, why string, mistakes []string) error {
	const maxListed = 100
	if len(mistakes) == 0 {
		return nil
	}
	if len(mistakes) > maxListed {
		listed := slices.Clip(mistakes[:maxListed]) // Clip keeps append from overwriting the caller's list.
		mistakes = append(listed, fmt.Sprintf("and %d more", len(mistakes)-maxListed))
	}
	return &api.Error{Status: status, Message: "nothing is changed: " + why, Details: mistakes}
}

// Commit stores a draft, whose Changed must be true, and signals that it should be served. On an error, nothing changes.
func (o *Overlay) Commit(d *Draft) error {
	if err := o.disk.write(d.record); err != nil {
		return api.Errorf(http.StatusInsufficientStorage, "nothing is changed: the manifest cannot be stored: %v", err)
	}
	// Ignore errors while removing old versions; a later change tries again.
	_ = o.disk.prune(d.Version.Name, keptVersions)
	o.forgetOldestDeleted(d.nextState.byName)
	o.state.Store(d.nextState)
	o.Notify()
	return nil
}

func (o *Overlay) forgetOldestDeleted(all manifestsByName) {
	var deleted []parsedManifest
	for _, m := range all {
		if !m.exists() {
			deleted = append(deleted, m)
		}
	}
	if len(deleted) <= keptDeleted {
		return
	}
	slices.SortFunc(deleted, func(a, b parsedManifest) int { return b.Time.Compare(a.Time) })
	const keepNoVersions = 0
	for _, m := range deleted[keptDeleted:] {
		if err := o.disk.prune(m.Name, keepNoVersions); err == nil {
			delete(all, m.Name)
		}
	}
}

// Purge removes the old versions of the manifest v.Name from the disk, and keeps only its current version.
func (o *Overlay) Purge(v Version) error { return o.disk.prune(v.Name, 1) }

// WhatIf returns the snapshot that would be served if the manifests in text were applied. An object that replaces an existing one inherits
// its UID, origin and creation time, so that it counts as an edit of that object.
func (o *Overlay) WhatIf(text []byte) (*snapshot.Snapshot, error) {
	base, err := o.lastBase()
	if err != nil {
		return nil, err
	}
	served := o.Store.Over(base)
	unstored := record{Version: Version{Name: "what-if", Time: time.Now()}, Text: string(text)}
	proposed := unstored.parse()
	for _, object := range objectsExistingIn(served, proposed.objects) {
		kind, _ := snapshot.KindNamed(object.Kind)
		existing := kind.Find(served, object.Metadata().Key)
		*object.Metadata() = *existing.Metadata()
	}
	objects := patch(served, nil, proposed.objects)
	objects.Faults = slices.Concat(served.Faults, proposed.faults)
	return objects, nil
}
