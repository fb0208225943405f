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

// What ingress-nginx calls itself by default; Source.TakeOver serves what is meant for it.
const (
	nginxController = "k8s.io/ingress-nginx"
	nginxClass      = "nginx"
)

// classes knows which IngressClasses are ours.
type classes struct {
	ours map[string]bool // by name; false: somebody else's
	// standard is the one of ours that is the default of the cluster; nil: none.
	standard *snapshot.IngressClass
	// hasDefault is set if any class is the default, ours or not.
	hasDefault bool
}

func (r *reader) readClasses(list []*snapshot.IngressClass) classes {
	c := classes{ours: make(map[string]bool, len(list))}
	for _, class := range list {
		ours := slices.Contains(r.ControllerNames, class.Controller) ||
			(r.TakeOver && class.Controller == nginxController) || r.listedAs(class.Name) != nil
		c.ours[class.Name] = ours
		c.hasDefault = c.hasDefault || class.Default
		// Of several the API server takes the youngest, then the first by name.
		if ours && class.Default && (c.standard == nil || class.Created.After(c.standard.Created)) {
			c.standard = class
		}
	}
	return c
}

// Owns reports whether an Ingress is ours. spec.ingressClassName decides before the annotation, and that
// before the rule for Ingresses without a class.
func (r *reader) Owns(c, lastGood *claim.Claim) (bool, []problem.Problem) {
	src := ingressOf(c)
	if hasClass(src) {
		r.classless.forget(src.Key)
	}
	if class := r.listedClassOf(src); class != nil && slices.Contains(class.Except, src.Key) {
		return false, nil
	}
	if name := src.Spec.IngressClassName; name != nil && *name != "" {
		if c.ListedClass != "" {
			return true, nil
		}
		ours, exists := r.classes.ours[*name]
		if !exists && r.isOurAnnotation(*name) {
			if c.Meta.Applied() { // a host without a cluster needs no IngressClass
				return true, nil
			}
			return true, []problem.Problem{c.Warning("spec.ingressClassName", problem.ClassNotFound, fmt.Sprintf(
				"there is no IngressClass %q; the Ingress is served because the configuration names that class; create it with spec.controller %q",
				*name, r.anyController()))}
		}
		return ours, nil
	}
	if value := src.Annotations[annotations.IngressClass]; value != "" {
		return c.ListedClass != "" || r.isOurAnnotation(value), nil
	}
	if class := r.classOfClassless(); r.WatchWithoutClass || c.Meta.Applied() || class != nil && class.WithoutClass {
		return true, nil
	}
	return r.ownsByDefault(c, lastGood)
}

func hasClass(in *snapshot.Ingress) bool {
	return (in.Spec.IngressClassName != nil && *in.Spec.IngressClassName != "") || in.Annotations[annotations.IngressClass] != ""
}

// ownsByDefault decides on an Ingress without a class where one of our classes is the default. In a cluster that class
// counts when an Ingress is created: the API server writes it into the Ingress then. One without a class is older, or lost it,
// and may be somebody else's. Only those that headgate serves already stay its own. A manifest never met an API server: there
// the default holds.
func (r *reader) ownsByDefault(c, lastGood *claim.Claim) (bool, []problem.Problem) {
	standard := r.classes.standard
	switch {
	case standard == nil && r.defaultWasDeleted() && r.servedWithoutClass(c.Meta.Key):
		r.classless.add(c.Meta.Key)
		return true, []problem.Problem{c.Warning("spec.ingressClassName", problem.ClassMissing, fmt.Sprintf(
			"the Ingress names no class, and the default IngressClass is gone; it is served because it was before; write ingressClassName: %s",
			r.IngressClass))}
	case standard == nil:
		return false, nil
	case c.Meta.UID == "":
		r.classless.add(c.Meta.Key)
		return true, nil
	case lastGood == nil && !r.classless.has(c.Meta.Key) && !r.last.Classless.Has(c.Meta.Key):
		return false, nil // neither this host nor another one of the cluster served it before
	}
	r.classless.add(c.Meta.Key)
	return true, []problem.Problem{c.Warning("spec.ingressClassName", problem.ClassMissing, fmt.Sprintf(
		"the Ingress names no class, and a default IngressClass counts only when an Ingress is created; it is served because it was before; "+
			"write ingressClassName: %s", standard.Name))}
}

// defaultWasDeleted reports that no class is the default, and that the object of a configured class is missing. It is false if a listed
// class lacks its object too. That one may have been the default, and its Ingresses must not move to the shared addresses.
func (r *reader) defaultWasDeleted() bool {
	missing := func(name string) bool {
		_, exists := r.classes.ours[name]
		return !exists
	}
	for _, class := range r.listed {
		if missing(class.Name) || slices.ContainsFunc(class.Aliases, missing) {
			return false
		}
	}
	return !r.classes.hasDefault && (missing(r.IngressClass) || r.TakeOver && missing(nginxClass))
}

// servedWithoutClass reports whether this host or a partner has served the Ingress because of a default class.
func (r *reader) servedWithoutClass(key snapshot.Key) bool {
	shared := r.last.Classless
	return r.classless.has(key) || shared.Has(key) && !shared.All
}

// classless are Ingresses without a class that are ours anyway. What the cluster loses for a while stays among them.
type classless struct {
	keys map[snapshot.Key]struct{}
	list []snapshot.Key // sorted; nil when keys have changed since
}

func (c *classless) has(key snapshot.Key) bool {
	_, has := c.keys[key]
	return has
}

func (c *classless) add(key snapshot.Key) {
	if !c.has(key) {
		c.keys[key] = struct{}{}
		c.list = nil
	}
}

func (c *classless) forget(key snapshot.Key) {
	if c.has(key) {
		delete(c.keys, key)
		c.list = nil
	}
}

// sorted is never nil, and the same slice while nothing changes.
func (c *classless) sorted() []snapshot.Key {
	if c.list == nil {
		c.list = slices.SortedFunc(maps.Keys(c.keys), snapshot.Key.Compare)
		if c.list == nil {
			c.list = []snapshot.Key{}
		}
	}
	return c.list
}

func (r *reader) isOurAnnotation(value string) bool {
	return value == r.IngressClass || (r.TakeOver && value == nginxClass)
}

// anyController is a controller name to write into an IngressClass.
func (r *reader) anyController() string {
	if len(r.ControllerNames) > 0 {
		return r.ControllerNames[0]
	}
	return nginxController
}
