package compose_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"

	"headgate/gateway/compose"
	"headgate/gateway/compose/composetest"
	"headgate/gateway/problem"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/ingress"
)

// withoutClass returns an Ingress that names no class. An empty uid means that it comes from a manifest file instead of a cluster.
func withoutClass(name, uid string) *snapshot.Ingress {
	return &snapshot.Ingress{
		Meta: snapshot.Meta{Key: snapshot.Key{Namespace: "shop", Name: name}, UID: uid},
		Spec: networkingv1.IngressSpec{Rules: []networkingv1.IngressRule{{Host: name + ".test", IngressRuleValue: networkingv1.IngressRuleValue{
			HTTP: &networkingv1.HTTPIngressRuleValue{Paths: []networkingv1.HTTPIngressPath{{Path: "/"}}},
		}}}},
	}
}

func withClass(in *snapshot.Ingress, class string) *snapshot.Ingress {
	changed := *in
	changed.Spec.IngressClassName = &class
	return &changed
}

func standardClass(name, controller string) *snapshot.IngressClass {
	return &snapshot.IngressClass{Meta: snapshot.Meta{Key: snapshot.Key{Name: name}}, Controller: controller, Default: true}
}

func servedNames(r *compose.Result) string {
	var names []string
	for _, key := range r.Served[ingress.Kind] {
		names = append(names, key.Name)
	}
	return strings.Join(names, " ")
}

// The API server writes the default class into each new Ingress. A cluster's Ingress without a class is therefore older than the
// default class, and headgate serves it only if it served it before. An Ingress from a manifest file follows the default class.
func TestTheDefaultClass(t *testing.T) {
	ours, theirs := standardClass("edge", "headgate.io/ingress"), standardClass("other", "traefik.io/ingress-controller")
	younger := standardClass("edge2", "headgate.io/ingress")
	younger.Created = time.Unix(1, 0)
	old := snapshot.Key{Namespace: "shop", Name: "old"}
	all := []*snapshot.Ingress{withoutClass("manifest", ""), withoutClass("old", "1"), withoutClass("older", "2")}
	for name, c := range map[string]struct {
		classes  []*snapshot.IngressClass
		kept     []snapshot.Key      // classless Ingresses that this host served before
		noted    *snapshot.Classless // classless Ingresses that any edge host serves
		always   bool
		want     string // names of the served Ingresses
		problems int    // expected number of ClassMissing warnings
		write    string
	}{
		"ours":                          {classes: []*snapshot.IngressClass{ours}, want: "manifest"},
		"ours, one served before":       {classes: []*snapshot.IngressClass{ours}, kept: []snapshot.Key{old}, want: "manifest old", problems: 1, write: "edge"},
		"ours, one served by a host":    {classes: []*snapshot.IngressClass{ours}, noted: &snapshot.Classless{Served: []snapshot.Key{old}}, want: "manifest old", problems: 1, write: "edge"},
		"ours, all served by a host":    {classes: []*snapshot.IngressClass{ours}, noted: &snapshot.Classless{All: true}, want: "manifest old older", problems: 2, write: "edge"},
		"two of ours":                   {classes: []*snapshot.IngressClass{ours, younger}, kept: []snapshot.Key{old}, want: "manifest old", problems: 1, write: "edge2"},
		"somebody else's":               {classes: []*snapshot.IngressClass{theirs}, kept: []snapshot.Key{old}, noted: &snapshot.Classless{All: true}},
		"none":                          {kept: []snapshot.Key{old}, want: "old", problems: 1, write: "headgate"},
		"somebody else's, all are ours": {classes: []*snapshot.IngressClass{theirs}, always: true, want: "manifest old older"},
	} {
		t.Run(name, func(t *testing.T) {
			o := composetest.Defaults()
			source := o.Sources[0].(ingress.Source)
			source.WatchWithoutClass = c.always
			o.Sources[0] = source
			b := compose.New(o)
			b.Remember(compose.Kept{Kept: snapshot.Kept{Classless: c.kept}})
			r := b.Build(&snapshot.Snapshot{Ingresses: all, IngressClasses: c.classes, Classless: c.noted}, composetest.Now())
			if got := servedNames(r); got != c.want {
				t.Errorf("served %q, want %q", got, c.want)
			}
			told := slices.DeleteFunc(slices.Clone(r.Problems), func(p problem.Problem) bool { return p.Reason != problem.ClassMissing })
			if len(told) != c.problems {
				t.Errorf("problems %v, want %d", told, c.problems)
			}
			for _, p := range told {
				if !p.Warning || !strings.HasSuffix(p.Message, "write ingressClassName: "+c.write) {
					t.Errorf("problem %v does not say what to write", p)
				}
			}
		})
	}
}

// Once headgate has served an Ingress without a class, it keeps serving it until the Ingress names another controller's class. This
// survives restarts, new options, recreating the class or the Ingress, and adding and removing headgate's own class.
func TestWhoWasServedWithoutAClassStaysServed(t *testing.T) {
	b := compose.New(composetest.Defaults())
	old := withoutClass("old", "1")
	b.Remember(compose.Kept{Kept: snapshot.Kept{Classless: []snapshot.Key{old.Key}}})
	with := []*snapshot.IngressClass{standardClass("edge", "headgate.io/ingress"), {Meta: snapshot.Meta{Key: snapshot.Key{Name: "other"}}, Controller: "other"}}
	expect := func(step, want string, classes []*snapshot.IngressClass, ingresses ...*snapshot.Ingress) {
		t.Helper()
		r := b.Build(&snapshot.Snapshot{Ingresses: ingresses, IngressClasses: classes}, time.Unix(1, 0))
		if got := servedNames(r); got != want {
			t.Errorf("%s: served %q, want %q", step, got, want)
		}
	}
	restart := func() {
		t.Helper()
		text, err := json.Marshal(b.LastGood())
		if err != nil {
			t.Fatal(err)
		}
		var kept compose.Kept
		if err := json.Unmarshal(text, &kept); err != nil {
			t.Fatal(err)
		}
		if kept.Classless == nil {
			t.Error("an empty list of classless Ingresses was restored as nil")
		}
		b = compose.New(composetest.Defaults())
		b.Remember(kept)
	}
	expect("at first", "old", with, old)
	expect("the class is gone", "old", nil, old)
	expect("the class is back", "old", with, old)
	expect("the Ingress is gone", "", with)
	expect("the Ingress is back", "old", with, old)
	b = b.Renew(composetest.Defaults())
	expect("other options", "old", with, old)
	restart()
	expect("after a restart", "old", with, old)
	expect("with our class", "old", with, withClass(old, "edge"))
	restart()
	expect("with our class after a restart", "old", with, withClass(old, "edge"))
	expect("our class was taken back", "old", with, old)
	restart()
	expect("our class was taken back before a restart", "old", with, old)
	expect("with another class", "", with, withClass(old, "other"))
	expect("the other class was taken back", "", with, old)
	restart()
	expect("the other class was taken back before a restart", "", with, old)
}
