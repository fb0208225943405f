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

// This file decides which Ingresses headgate serves. headgate serves an IngressClass in three cases:
//   - The class names one of headgate's controllers (r.ControllerNames).
//   - The class belongs to ingress-nginx, and headgate is configured to replace that controller (r.TakeOver).
//   - The class is "listed": headgate.yaml names it under ingressClasses. Its controller then does not matter.
//
// An Ingress without any class is "classless". In some cases, headgate serves it only if it has served it before. There are two records of
// that, because several machines (edge hosts) can run headgate for one cluster. r.classless is this host's own record, and
// r.lastSnapshot.Classless is the record that all edge hosts share.

// The default controller name and class name of ingress-nginx.
const (
	nginxController = "k8s.io/ingress-nginx"
	nginxClass      = "nginx"
)

type classes struct {
	isOursByName map[string]bool // has every IngressClass; the value is false if the class belongs to another controller
	// defaultClass is the IngressClass that headgate serves and that is marked as the default, or nil if there is none.
	defaultClass *snapshot.IngressClass
	hasDefault   bool
}

func (r *reader) readClasses(list []*snapshot.IngressClass) classes {
	result := classes{isOursByName: make(map[string]bool, len(list))}
	for _, class := range list {
		takenOver := r.TakeOver && class.Controller == nginxController
		ours := slices.Contains(r.ControllerNames, class.Controller) || takenOver || r.findListedClass(class.Name) != nil
		result.isOursByName[class.Name] = ours
		if !class.Default {
			continue
		}
		result.hasDefault = true
		// If several of our classes are marked as default, choose among them as the API server does: the newest wins, and then the first by name.
		// The list is sorted by name, so the earlier class stays in a tie.
		isNewest := result.defaultClass == nil || class.Created.After(result.defaultClass.Created)
		if ours && isNewest {
			result.defaultClass = class
		}
	}
	return result
}

func (r *reader) Owns(current, lastGood *claim.Claim) (bool, []problem.Problem) {
	ingress := ingressOf(current)
	if hasClass(ingress) {
		r.classless.forget(ingress.Key)
	}
	if class := r.listedClassOf(ingress); class != nil && slices.Contains(class.Except, ingress.Key) {
		return false, nil
	}
	if name := ingress.Spec.IngressClassName; name != nil && *name != "" {
		return r.ownsByClassName(current, *name)
	}
	if value := ingress.Annotations[annotations.IngressClass]; value != "" {
		isInListedClass := current.ListedClass != ""
		return isInListedClass || r.isOurClassName(value), nil
	}
	class := r.listedClassForClassless()
	listedClassTakesIt := class != nil && class.WithoutClass
	if r.WatchWithoutClass || listedClassTakesIt || current.Meta.Applied() {
		return true, nil
	}
	return r.ownsByDefault(current, lastGood)
}

func (r *reader) ownsByClassName(current *claim.Claim, className string) (bool, []problem.Problem) {
	if current.ListedClass != "" {
		return true, nil
	}
	if isOurs, exists := r.classes.isOursByName[className]; exists {
		return isOurs, nil
	}
	if !r.isOurClassName(className) {
		return false, nil
	}
	if current.Meta.Applied() { // objects from `headgate apply` need no IngressClass
		return true, nil
	}
	return true, []problem.Problem{current.Warning("spec.ingressClassName", problem.ClassNotFound, fmt.Sprintf(
		"there is no IngressClass %q; the Ingress is served because the configuration names that class; create it with spec.controller %q",
		className, r.anyController()))}
}

func hasClass(in *snapshot.Ingress) bool {
	hasClassName := in.Spec.IngressClassName != nil && *in.Spec.IngressClassName != ""
	return hasClassName || in.Annotations[annotations.IngressClass] != ""
}

// In a cluster, the API server writes the default class into each new Ingress. So an Ingress without a class is older than the default
// class, or has lost its class, and may belong to another controller. headgate serves such an Ingress only if it has served it before.
func (r *reader) ownsByDefault(current, lastGood *claim.Claim) (bool, []problem.Problem) {
	defaultClass := r.classes.defaultClass
	if defaultClass == nil {
		return r.ownsAfterDefaultWasDeleted(current)
	}
	// An Ingress from a manifest file has never passed an API server, so the default always applies to it.
	if isFromManifest := current.Meta.UID == ""; isFromManifest {
		r.classless.add(current.Meta.Key)
		return true, nil
	}
	wasServed := lastGood != nil || r.classless.has(current.Meta.Key) || r.lastSnapshot.Classless.Has(current.Meta.Key)
	if !wasServed {
		return false, nil
	}
	r.classless.add(current.Meta.Key)
	return true, []problem.Problem{current.Warning("spec.ingressClassName", problem.ClassMissing, fmt.Sprintf(
		"the Ingress names no class, and a default IngressClass counts only when an Ingress is created; it is served because it was before; "+
			"write ingressClassName: %s", defaultClass.Name))}
}

// ownsAfterDefaultWasDeleted keeps serving an Ingress without a class, so that deleting the default IngressClass causes no outage.
func (r *reader) ownsAfterDefaultWasDeleted(current *claim.Claim) (bool, []problem.Problem) {
	if !r.defaultWasDeleted() || !r.isRecordedAsServed(current.Meta.Key) {
		return false, nil
	}
	r.classless.add(current.Meta.Key)
	return true, []problem.Problem{current.Warning("spec.ingressClassName", problem.ClassMissing, fmt.Sprintf(
		"the Ingress names no class, and the default IngressClass is gone; it is served because it was before; write ingressClassName: %s",
		r.IngressClass))}
}

// defaultWasDeleted guesses whether the default IngressClass has been deleted, and was headgate's own class. The signs are that no class is
// the default any more, and that headgate's class is missing from the cluster.
func (r *reader) defaultWasDeleted() bool {
	missing := func(name string) bool {
		_, exists := r.classes.isOursByName[name]
		return !exists
	}
	// If a listed class is missing, the deleted default may have been that class instead. Suppose that it was "internal", which has a private
	// address. Its classless Ingresses would move to headgate's ordinary addresses, which may be public. So do not risk serving them.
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

func (r *reader) isRecordedAsServed(key snapshot.Key) bool {
	return r.classless.has(key) || r.lastSnapshot.Classless.Has(key)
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

// The result is never nil, and is the same slice until the set changes.
func (c *classlessSet) sorted() []snapshot.Key {
	if c.sortedKeys == nil {
		c.sortedKeys = slices.SortedFunc(maps.Keys(c.keys), snapshot.Key.Compare)
		if c.sortedKeys == nil {
			c.sortedKeys = []snapshot.Key{}
		}
	}
	return c.sortedKeys
}

func (r *reader) isOurClassName(value string) bool {
	return value == r.IngressClass || (r.TakeOver && value == nginxClass)
}

func (r *reader) anyController() string {
	if len(r.ControllerNames) > 0 {
		return r.ControllerNames[0]
	}
	return nginxController
}
