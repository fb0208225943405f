package manifests

import (
	"slices"
	"time"

	"headgate/gateway/snapshot"
)

// assembly holds the objects of all files, and what is needed to update them without visiting the files that have not changed.
type assembly struct {
	objects *snapshot.Snapshot // has no faults
	files   map[*file]parsed   // what each file held when objects was made
	// contested has the objects that depend on more than one valid definition: those with a duplicate or a draft, or from an emptied file.
	contested  map[objectID]bool
	duplicates map[*file][]snapshot.Fault
}

func (s *Source) assemble(now time.Time) *snapshot.Snapshot {
	if s.assembly == nil || !s.assembleChanges(now) {
		s.assembly = s.assembleAll(now)
	}
	s.firstSeenTimes.forgetMissing(now)
	next := *s.assembly.objects
	next.Faults = s.collectFaults()
	return &next
}

// assembleChanges updates s.assembly from the files that have changed. If the change involves a contested object, it alters nothing and
// returns false.
func (s *Source) assembleChanges(now time.Time) bool {
	a := s.assembly
	changed, deleted := s.changedFiles()
	before, after := map[objectID]*object{}, map[objectID]*object{}
	for _, f := range slices.Concat(changed, deleted) {
		if !a.collectUncontested(a.files[f], before) {
			return false
		}
	}
	for _, f := range changed {
		if !a.collectUncontested(f.parsed, after) {
			return false
		}
	}
	for id := range after {
		if before[id] != nil {
			continue
		}
		if kind, _ := snapshot.KindNamed(id.kind); kind.Find(a.objects, id.key) != nil {
			return false // An unchanged file defines it too.
		}
	}

	patches := objectsByKind{}
	for id := range before {
		if after[id] == nil {
			patches.set(id, nil)
			s.firstSeenTimes.markMissing(id, now)
		}
	}
	for id, o := range after {
		if o != before[id] {
			patches.set(id, o.value)
			s.firstSeenTimes.stamp(o, now)
			s.firstSeenTimes.markPresent(id)
		}
	}
	for name, patch := range patches {
		kind, _ := snapshot.KindNamed(name)
		kind.Patch(a.objects, patch)
	}
	for _, f := range changed {
		a.files[f] = f.parsed
	}
	for _, f := range deleted {
		delete(a.files, f)
	}
	return true
}

// changedFiles compares the files with s.assembly. A new file counts as changed.
func (s *Source) changedFiles() (changed, deleted []*file) {
	for _, f := range s.folders {
		for _, current := range f.sorted {
			old, isKnown := s.assembly.files[current]
			isSame := isKnown && old.wasEmptied == current.wasEmptied &&
				slices.Equal(old.objects, current.objects) && slices.Equal(old.drafts, current.drafts)
			if !isSame {
				changed = append(changed, current)
			}
		}
		deleted = append(deleted, f.deleted...)
	}
	return changed, deleted
}

// collectUncontested adds the objects of a file to a set. It returns false if one of them is contested, or would become so.
func (a *assembly) collectUncontested(p parsed, into map[objectID]*object) bool {
	if p.wasEmptied || len(p.drafts) > 0 {
		return false
	}
	for _, o := range p.objects {
		if a.contested[o.id] || into[o.id] != nil {
			return false
		}
		into[o.id] = o
	}
	return true
}

type objectsByKind map[string]map[snapshot.Key]snapshot.Object

func (m objectsByKind) set(id objectID, value snapshot.Object) {
	if m[id.kind] == nil {
		m[id.kind] = map[snapshot.Key]snapshot.Object{}
	}
	m[id.kind][id.key] = value
}

func (s *Source) collectFaults() (faults []snapshot.Fault) {
	var ofEmptiedFiles []snapshot.Fault
	var ignored kindCount
	for _, f := range s.folders {
		if f.fault != nil {
			faults = append(faults, *f.fault)
		}
		faults = append(faults, f.misnamed...)
		for _, manifestFile := range f.sorted {
			ignored.add(manifestFile.ignored)
			if manifestFile.wasEmptied {
				ofEmptiedFiles = manifestFile.appendFaults(ofEmptiedFiles)
			} else {
				faults = append(manifestFile.appendFaults(faults), s.assembly.duplicates[manifestFile]...)
			}
		}
	}
	faults = append(faults, ofEmptiedFiles...)
	if fault := ignored.fault(); fault != nil {
		faults = append(faults, *fault)
	}
	return faults
}

// If an object is defined twice, the first definition by folder and file name is served. The second is treated like an invalid edit of the
// first: it becomes a draft, so that any access control that it adds fails closed. Emptied files come last, because their objects may have
// moved to another file.
func (s *Source) assembleAll(now time.Time) *assembly {
	next := &assembly{
		objects: &snapshot.Snapshot{}, files: map[*file]parsed{}, contested: map[objectID]bool{}, duplicates: map[*file][]snapshot.Fault{},
	}
	definedAt := map[objectID]string{} // the file and line of each object
	byKind := objectsByKind{}
	add := func(o *object) {
		definedAt[o.id] = o.meta().Origin
		s.firstSeenTimes.stamp(o, now)
		byKind.set(o.id, o.value)
	}
	drafts := draftSet{}
	var emptiedFiles []*file
	for _, f := range s.folders {
		for _, manifestFile := range f.sorted {
			if manifestFile.wasEmptied {
				emptiedFiles = append(emptiedFiles, manifestFile)
				continue
			}
			next.files[manifestFile] = manifestFile.parsed
			for _, d := range manifestFile.drafts {
				drafts.add(d)
			}
			for _, o := range manifestFile.objects {
				if firstOrigin, taken := definedAt[o.id]; taken {
					next.contested[o.id] = true
					next.duplicates[manifestFile] = append(next.duplicates[manifestFile], o.duplicateFault(firstOrigin))
					firstDefinition := byKind[o.id.kind][o.id.key]
					drafts.add(o.asDraftOf(firstDefinition))
					continue
				}
				add(o)
			}
		}
	}
	for _, emptied := range emptiedFiles {
		if emptied.giveUpMoved(func(id objectID) snapshot.Object { return byKind[id.kind][id.key] }) {
			s.lastGoodStore.enqueue(emptied.path, &parseResult{parsed: emptied.parsed})
		}
		next.files[emptied] = emptied.parsed
	}
	for _, emptied := range emptiedFiles {
		for _, o := range emptied.objects {
			next.contested[o.id] = true
			if first := byKind[o.id.kind][o.id.key]; first != nil {
				drafts.add(o.asDraftOf(first))
			} else {
				add(o)
			}
		}
		for _, d := range emptied.drafts {
			next.contested[d.id] = true
			// Under its own name, the draft of a deleted object would pass for an invalid edit, and the builder would keep the last good version.
			if isDeleted := byKind[d.id.kind][d.id.key] == nil; isDeleted && roleOf(d.id.kind) == roleProtectsPaths {
				drafts.addRenamed(d)
			} else {
				drafts.add(d)
			}
		}
	}
	for id, d := range drafts {
		next.contested[id] = true
		lastGoodVersion := byKind[id.kind][id.key]
		if joined := d.join(lastGoodVersion); joined != nil {
			add(&object{id: id, value: joined})
		} else {
			delete(byKind[id.kind], id.key)
		}
	}
	for id := range s.firstSeenTimes.entries {
		_, isDefined := definedAt[id]
		if isDefined {
			s.firstSeenTimes.markPresent(id)
		} else {
			s.firstSeenTimes.markMissing(id, now)
		}
	}
	for _, k := range snapshot.Kinds() {
		k.Patch(next.objects, byKind[k.Name])
	}
	return next
}
