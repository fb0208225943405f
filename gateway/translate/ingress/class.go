package ingress

import (
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// This file decides which Ingresses headgate serves. Its methods belong to reader, which translates Ingresses. Exported fields such as
// r.ControllerNames and r.IngressClass are settings from headgate.yaml, which the reader embeds as a Source.
//
// A "listed" class is a class that headgate.yaml names in ingressClasses. headgate serves it, whichever controller its IngressClass names.

// The default controller name and class name of ingress-nginx. With Source.TakeOver, headgate serves them too.
const (
	nginxController = "k8s.io/ingress-nginx"
	nginxClass      = "nginx"
)

// classes records which of the cluster's IngressClasses headgate serves.
type classes struct {
	isOursByName map[string]bool // has every IngressClass; the value is false if the class belongs to another controller
	// defaultClass is the IngressClass that headgate serves and that is marked as the default, or nil if there is none.
	defaultClass *snapshot.IngressClass
	// hasDefault is set if any class is the default, ours or not.
	hasDefault bool
}

func (r *reader) readClasses(list []*snapshot.IngressClass) classes {
	c := classes{isOursByName: make(map[string]bool, len(list))}
	for _, class := range list {
		takenOver := r.TakeOver && class.Controller == nginxController
		ours := slices.Contains(r.ControllerNames, class.Controller) || takenOver || r.findListedClass(class.Name) != nil
		c.isOursByName[class.Name] = ours
		if !class.Default {
			continue
		}
		c.hasDefault = true
		// If several of our classes are marked as default, choose among them as the API server does: the newest wins, and then the first by name.
		// The list is sorted by name, so the earlier class stays in a tie.
		isNewest := c.defaultClass == nil || class.Created.After(c.defaultClass.Created)
		if ours && isNewest {
			c.defaultClass = class
		}
	}
	return c
}

// Owns reports whether headgate serves an Ingress. c is its translation, and lastGood is the version that was served before, or nil.
// It checks spec.ingressClassName first, then the class annotation, and then the rules for Ingresses without a class.
func (r *reader) Owns(c, lastGood *claim.Claim) (bool, []problem.Problem) {
	src := ingressOf(c)
	if hasClass(src) {
		r.classless.forget(src.Key) // r.classless records the Ingresses that this host serves without a class.
	}
	// The administrator has excluded this Ingress from its class.
	if class := r.listedClassOf(src); class != nil && slices.Contains(class.Except, src.Key) {
		return false, nil
	}
	if name := src.Spec.IngressClassName; name != nil && *name != "" {
		return r.ownsByClassName(c, *name)
	}
	if value := src.Annotations[annotations.IngressClass]; value != "" {
		return c.ListedClass != "" || r.isOurClassName(value), nil // ListedClass is set if the Ingress belongs to a listed class.
	}
	// The Ingress has no class. Serve it if the configuration asks for such Ingresses, either globally or for one listed class. Also serve it
	// if it comes from `headgate apply`, which Applied reports.
	class := r.listedClassForClassless()
	listedClassTakesIt := class != nil && class.WithoutClass
	if r.WatchWithoutClass || listedClassTakesIt || c.Meta.Applied() {
		return true, nil
	}
	return r.ownsByDefault(c, lastGood)
}

// ownsByClassName decides whether headgate serves an Ingress with the given spec.ingressClassName.
func (r *reader) ownsByClassName(c *claim.Claim, className string) (bool, []problem.Problem) {
	if c.ListedClass != "" {
		return true, nil
	}
	if isOurs, exists := r.classes.isOursByName[className]; exists {
		return isOurs, nil
	}
	// The cluster has no such IngressClass.
	if !r.isOurClassName(className) {
		return false, nil
	}
	if c.Meta.Applied() { // objects from `headgate apply` need no IngressClass
		return true, nil
	}
	return true, []problem.Problem{c.Warning("spec.ingressClassName", problem.ClassNotFound, fmt.Sprintf(
		"there is no IngressClass %q; the Ingress is served because the configuration names that class; create it with spec.controller %q",
		className, r.anyController()))}
}

func hasClass(in *snapshot.Ingress) bool {
	hasClassName := in.Spec.IngressClassName != nil && *in.Spec.IngressClassName != ""
	return hasClassName || in.Annotations[annotations.IngressClass] != ""
}

// ownsByDefault decides whether the default IngressClass makes headgate serve an Ingress that has no class.
// In a cluster, the API server writes the default class into each new Ingress. So an Ingress without a class is older than the default
// class, or has lost its class, and may belong to another controller. headgate serves such an Ingress only if it has served it before.
func (r *reader) ownsByDefault(c, lastGood *claim.Claim) (bool, []problem.Problem) {
	defaultClass := r.classes.defaultClass
	if defaultClass == nil {
		return r.ownsAfterDefaultWasDeleted(c)
	}
	// An Ingress from a manifest file has never passed an API server, so the default always applies to it.
	if isFromManifest := c.Meta.UID == ""; isFromManifest {
		r.classless.add(c.Meta.Key)
		return true, nil
	}
	// The Ingress was served before if it has a last good version, or if it is recorded as served. r.classless is this host's own record, and
	// lastSnapshot.Classless is the record that all edge hosts share.
	wasServed := lastGood != nil || r.classless.has(c.Meta.Key) || r.lastSnapshot.Classless.Has(c.Meta.Key)
	if !wasServed {
		return false, nil
	}
	r.classless.add(c.Meta.Key)
	return true, []problem.Problem{c.Warning("spec.ingressClassName", problem.ClassMissing, fmt.Sprintf(
		"the Ingress names no class, and a default IngressClass counts only when an Ingress is created; it is served because it was before; "+
			"write ingressClassName: %s", defaultClass.Name))}
}

// ownsAfterDefaultWasDeleted keeps serving an Ingress without a class, so that deleting the default IngressClass causes no outage.
func (r *reader) ownsAfterDefaultWasDeleted(c *claim.Claim) (bool, []problem.Problem) {
	if !r.defaultWasDeleted() || !r.isRecordedAsServed(c.Meta.Key) {
		return false, nil
	}
	r.classless.add(c.Meta.Key)
	return true, []problem.Problem{c.Warning("spec.ingressClassName", problem.ClassMissing, fmt.Sprintf(
		"the Ingress names no class, and the default IngressClass is gone; it is served because it was before; write ingressClassName: %s",
		r.IngressClass))}
}

// defaultWasDeleted reports whether headgate's default IngressClass seems to have been deleted: no class is the default, and headgate's
// class does not exist.
//
// It returns false if a listed class is missing too, because the deleted default may have been that class. Suppose that the default was the
// listed class "internal", which has a private address. Without that default, its Ingresses no longer belong to the class. Serving them on
// the shared addresses instead could make them public.
func (r *reader) defaultWasDeleted() bool {
	missing := func(name string) bool {
		_, exists := r.classes.isOursByName[name]
		return !exists
	}
	for _, class := range r.listedClasses {
		if missing(class.Name) || slices.ContainsFunc(class.Aliases, missing) {
			return false
		}
	}
	if r.classes.hasDefault {
		return false
	}
	takenOverClassMissing := r.TakeOver && missing(nginxClass)
	return missing(r.IngressClass) || takenOverClassMissing
}

// isRecordedAsServed reports whether this or another edge host has served the Ingress because of a default class.
func (r *reader) isRecordedAsServed(key snapshot.Key) bool {
	// An older headgate release does not record which Ingresses it serves. The shared record then has All set, and Has returns true for every
	// key. That is only a guess, which is too risky once no class is the default. So accept only an Ingress that the record really lists.
	shared := r.lastSnapshot.Classless
	listedByAnyHost := shared.Has(key) && !shared.All
	return r.classless.has(key) || listedByAnyHost
}

// classlessSet is the set of Ingresses that headgate serves although they have no class.
// An Ingress stays in the set even if it temporarily disappears from the cluster.
type classlessSet struct {
	keys       map[snapshot.Key]struct{}
	sortedKeys []snapshot.Key // the cached result of sorted, or nil after a change
}

func (c *classlessSet) has(key snapshot.Key) bool {
	_, has := c.keys[key]
	return has
}

func (c *classlessSet) add(key snapshot.Key) {
	if !c.has(key) {
		c.keys[key] = struct{}{}
		c.sortedKeys = nil
	}
}

func (c *classlessSet) forget(key snapshot.Key) {
	if c.has(key) {
		delete(c.keys, key)
		c.sortedKeys = nil
	}
}

// sorted returns the keys in order. The result is never nil, and is the same slice until the set changes.
func (c *classlessSet) sorted() []snapshot.Key {
	if c.sortedKeys == nil {
		c.sortedKeys = slices.SortedFunc(maps.Keys(c.keys), snapshot.Key.Compare)
		if c.sortedKeys == nil {
			c.sortedKeys = []snapshot.Key{}
		}
	}
	return c.sortedKeys
}

// isOurClassName reports whether the configuration makes a class name select headgate, even without an IngressClass object.
func (r *reader) isOurClassName(value string) bool {
	return value == r.IngressClass || (r.TakeOver && value == nginxClass)
}

// anyController returns a controller name that an error message can suggest for a new IngressClass.
func (r *reader) anyController() string {
	if len(r.ControllerNames) > 0 {
		return r.ControllerNames[0]
	}
	return nginxController
}
