package claim

import (
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Source is a kind of object that makes claims, together with its configuration. It has no state.
type Source interface {
	// Kind is the kind of its objects, or the main one of several. No two sources share a kind.
	Kind() string
	NewReader() Reader
}

// Reader follows the objects of one Source from snapshot to snapshot. It is not safe for concurrent use.
type Reader interface {
	// Read calls change for each object that differs from the previous snapshot; the claim of a deleted object is nil. It reports
	// whether Owns may now answer differently for unchanged objects.
	Read(s *snapshot.Snapshot, change func(Key, *Claim)) (ownersChanged bool)
	// Owns reports whether the object is meant for this gateway. lastGood is the version that was served of it, or nil.
	Owns(c, lastGood *Claim) (bool, []problem.Problem)
	// Keep stores the objects behind its own claims, and whatever else the Reader must remember over a restart.
	Keep(versions []*Claim, into *snapshot.Kept)
	// Restore takes back what Keep stored and reads the objects again. It is called before the first Read.
	Restore(snapshot.Kept) []*Claim
}

// Object is the object behind a claim. Other packages use it only to word problems in the terms that its author wrote.
type Object interface {
	// Plural is the plural of the kind: "Ingresses".
	Plural() string
	// RulesField names the field that holds all hosts and paths.
	RulesField() string
	PathFields(Position) PathFields
	TLSFields(index int) TLSFields
	// Setting takes the name of the annotation that sets it on an Ingress, without the prefix.
	Setting(name string) Setting
}

// PathFields name the fields behind a Path, such as "spec.rules[0].http.paths[1].path".
type PathFields struct {
	Whole, Match, Service, Port string
}

// TLSFields name the fields behind a TLS.
type TLSFields struct {
	Whole, Secret string
}

// Setting is how an object spells a setting.
type Setting struct {
	Name  string // "upstream-vhost"
	Title string // "annotation nginx.ingress.kubernetes.io/upstream-vhost"
	Field string // "metadata.annotations[nginx.ingress.kubernetes.io/upstream-vhost]"
}
