package ingress

import (
	"cmp"
	"regexp"
	"slices"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
)

// Class is an entry of the configuration's ingressClasses. Its Ingresses are served whichever controller its IngressClass names.
type Class struct {
	Name string `json:"Name"`
	// Aliases are other names by which Ingresses select the class.
	Aliases []string `json:"Aliases,omitempty"`
	// Except are Ingresses of the class that are not served, for example because a route replaces them.
	Except []snapshot.Key `json:"Except,omitempty"`
	// OwnAddresses keeps the hosts of the class apart from those of all other classes.
	OwnAddresses bool `json:"OwnAddresses,omitzero"`
	// WithoutClass gives the class the Ingresses that name none.
	WithoutClass bool `json:"WithoutClass,omitzero"`
	// Shadow is set while another controller still owns the class.
	Shadow bool `json:"Shadow,omitzero"`
	// LosesClientIP becomes claim.Claim.LosesClientIP.
	LosesClientIP bool `json:"LosesClientIP,omitzero"`
	// Defaults takes the place of the Source for reading the annotations of the class's Ingresses. It is nil unless the class has a
	// ConfigMap of its own.
	Defaults *Source `json:"Defaults,omitempty"`
}

// listedClass is a Class, and the reader that has its defaults.
type listedClass struct {
	Class
	reader *reader
}

// hostClass is the class in the keys of its hosts.
func (c *Class) hostClass() model.ClassName {
	if !c.OwnAddresses {
		return ""
	}
	return model.ClassName(c.Name)
}

func (r *reader) listClasses() {
	for _, class := range r.Classes {
		listed := &listedClass{Class: class, reader: r}
		if class.Defaults != nil {
			listed.reader = class.Defaults.newReader()
		}
		r.listed = append(r.listed, listed)
	}
}

// listedAs returns nil if the configuration does not list a class under that name.
func (r *reader) listedAs(name string) *listedClass {
	for _, class := range r.listed {
		if class.Name == name || slices.Contains(class.Aliases, name) {
			return class
		}
	}
	return nil
}

// listedClassOf returns nil unless the Ingress belongs to a listed class. It decides in the same order as Owns.
func (r *reader) listedClassOf(src *snapshot.Ingress) *listedClass {
	if len(r.listed) == 0 {
		return nil
	}
	if name := src.Spec.IngressClassName; name != nil && *name != "" {
		return r.listedAs(*name)
	}
	if name := src.Annotations[annotations.IngressClass]; name != "" {
		return r.listedAs(name)
	}
	return r.classOfClassless()
}

// classOfClassless returns the listed class of the Ingresses that name none, or nil.
func (r *reader) classOfClassless() *listedClass {
	for _, class := range r.listed {
		if class.WithoutClass {
			return class
		}
	}
	if r.classes.standard == nil || r.WatchWithoutClass {
		return nil
	}
	return r.listedAs(r.classes.standard.Name)
}

// rereadClassless parses the Ingresses without a class again, after the default IngressClass has moved them to another class.
func (r *reader) rereadClassless(s *snapshot.Snapshot, change func(claim.Key, *claim.Claim)) {
	for _, src := range s.Ingresses {
		if draft, has := src.Draft.(*snapshot.Ingress); !hasClass(src) || has && !hasClass(draft) {
			change(claim.Key{Kind: Kind, Key: src.Key}, r.parseWithDraft(src))
		}
	}
}

var testsClientIP = regexp.MustCompile(`\b(allow|deny)\s+["']?[0-9a-fA-F]*[.:]|remote_addr|\bgeo\s`)

// requireClientIP closes an Ingress that restricts access by the client IP, if its class would see the address of a proxy instead.
func (in *parser) requireClientIP() {
	if !in.LosesClientIP {
		return
	}
	own := in.snippetsOf()
	global := in.reader.GlobalSnippets
	snippets := []string{own.Server, own.Configuration, global.HTTP, global.Server, global.Location}
	if in.Clients != nil || in.snippets != nil && in.snippets.Rules.Restricts && slices.ContainsFunc(snippets, testsClientIP.MatchString) {
		in.Withheld = cmp.Or(in.Withheld, in.WhyNoClientIP())
		in.note(in.Problem(in.Object.RulesField(), problem.ClosedForProtection, in.WhyNoClientIP()).Until(problem.PathsClosed))
	}
}
