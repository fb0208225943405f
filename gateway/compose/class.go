package compose

import (
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/annotations"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// What ingress-nginx calls itself by default; Options.TakeOver serves what is meant for it.
const (
	nginxController = "k8s.io/ingress-nginx"
	nginxClass      = "nginx"
)

// classes knows which IngressClasses are ours.
type classes struct {
	ours map[string]bool // by name; false: somebody else's
	// standard is the one of ours that is the default of the cluster; nil: none.
	standard *snapshot.IngressClass
}

func (b *Builder) readClasses(list []*snapshot.IngressClass) classes {
	c := classes{ours: make(map[string]bool, len(list))}
	for _, class := range list {
		ours := slices.Contains(b.options.ControllerNames, class.Controller) ||
			(b.options.TakeOver && class.Controller == nginxController)
		c.ours[class.Name] = ours
		// Of several the API server takes the youngest, then the first by name.
		if ours && class.Default && (c.standard == nil || class.Created.After(c.standard.Created)) {
			c.standard = class
		}
	}
	return c
}

// claims tells whether an Ingress is ours. spec.ingressClassName decides before the annotation, and that
// before the rule for Ingresses without a class.
func (b *Builder) claims(in *ingress) (bool, []problem.Problem) {
	if hasClass(in.src) {
		b.memory.classless.forget(in.src.Key)
	}
	if name := in.src.Spec.IngressClassName; name != nil && *name != "" {
		ours, exists := b.inputs.classes.ours[*name]
		if !exists && b.isOurAnnotation(*name) {
			return false, []problem.Problem{in.problem("spec.ingressClassName", problem.ClassNotFound, fmt.Sprintf(
				"there is no IngressClass %q, so the Ingress is not served; create it with spec.controller %q, or write the annotation %s instead",
				*name, b.anyController(), annotations.IngressClass))}
		}
		return ours, nil
	}
	if value := in.src.Annotations[annotations.IngressClass]; value != "" {
		return b.isOurAnnotation(value), nil
	}
	if b.options.WatchWithoutClass {
		return true, nil
	}
	return b.claimsByDefault(in)
}

func hasClass(in *snapshot.Ingress) bool {
	return (in.Spec.IngressClassName != nil && *in.Spec.IngressClassName != "") || in.Annotations[annotations.IngressClass] != ""
}

// claimsByDefault decides on an Ingress without a class where one of our classes is the default. In a cluster that class
// counts when an Ingress is created: the API server writes it into the Ingress then. One without a class is older, or lost it,
// and may be somebody else's. Only those that headgate serves already stay its own. A manifest never met an API server: there
// the default holds.
func (b *Builder) claimsByDefault(in *ingress) (bool, []problem.Problem) {
	standard := b.inputs.classes.standard
	switch {
	case standard == nil:
		return false, nil
	case in.src.UID == "":
		return true, nil
	case !b.serves(in.src):
		return false, nil
	}
	b.memory.classless.add(in.src.Key)
	return true, []problem.Problem{in.warning("spec.ingressClassName", problem.ClassMissing, fmt.Sprintf(
		"the Ingress names no class, and a default IngressClass counts only when an Ingress is created; it is served because it was before; "+
			"write ingressClassName: %s", standard.Name))}
}

// serves tells whether an Ingress without a class was served before, by this host or by another one of the cluster.
func (b *Builder) serves(in *snapshot.Ingress) bool {
	return b.memory.classless.has(in.Key) || b.memory.lastGood[identity(in)] != nil || b.inputs.last.Classless.Has(in.Key)
}

// classless are Ingresses without a class that are ours all the same. What the cluster loses for a while stays among them.
type classless struct {
	keys map[snapshot.Key]struct{}
	list []snapshot.Key // sorted; nil when keys have changed since
}

func (c *classless) clone() *classless { return &classless{keys: maps.Clone(c.keys)} }

func (c *classless) has(key snapshot.Key) bool {
	_, has := c.keys[key]
	return has
}

func (c *classless) add(key snapshot.Key) {
	if !c.has(key) {
		c.keys[key], c.list = struct{}{}, nil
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

func (b *Builder) isOurAnnotation(value string) bool {
	return value == b.options.IngressClass || (b.options.TakeOver && value == nginxClass)
}

// anyController is a controller name to write into an IngressClass.
func (b *Builder) anyController() string {
	if len(b.options.ControllerNames) > 0 {
		return b.options.ControllerNames[0]
	}
	return nginxController
}
