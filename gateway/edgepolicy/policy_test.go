package edgepolicy

import (
	"reflect"
	"strings"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/filter/blocktest"
	"headgate/gateway/snapshot"
)

func readPolicy(spec string) *Policy {
	return Read(&snapshot.EdgePolicy{Namespace: "shop", Name: "p", Spec: []byte(spec)}, all.Kinds())
}

func TestInvalidTopLevelFieldsAreRejected(t *testing.T) {
	for spec, want := range map[string]string{
		`null`:            "spec: the policy is empty",
		`["maintenance"]`: "spec: the policy is empty",
		`{"Maintenance": {}}`: `spec.Maintenance: the field is unknown; ` +
			`did you mean "maintenance"?`,
		`{"shareWith": ["a/b"]}`:                                              `spec.shareWith[0]: "a/b" is not a namespace`,
		`{"except": [{}]}`:                                                    "spec.except[0]: the entry would let every request through",
		`{"except": [{"path": "/"}]}`:                                         "would let every request through",
		`{"except": [{"paths": ["/a"]}]}`:                                     `did you mean "path"?`,
		`{"except": [{"path": "/a/*"}]}`:                                      "is not a plain path",
		`{"except": [{"path": "/a/../b"}]}`:                                   "is not a plain path",
		`{"except": [{"path": "//"}]}`:                                        "is not a plain path",
		`{"except": [{"path": "a"}]}`:                                         "is not a plain path",
		`{"except": [{"host": "a", "path": ""}]}`:                             "spec.except[0].path: the text is empty",
		`{"except": [{"host": "", "path": "/a"}]}`:                            "spec.except[0].host: the text is empty",
		`{"maintenance": {}, "targetRefs": []}`:                               "spec.targetRefs: a policy has no targets",
		`{"delegate": []}`:                                                    "spec.delegate: the list is empty",
		`{"delegate": [{"host": "", "paths": {"/": ["a"]}}]}`:                 "spec.delegate[0].host: ",
		`{"delegate": [{"host": "a", "paths": {"/a*": ["a"]}}]}`:              "is not a plain path",
		`{"delegate": [{"host": "a", "paths": {"/a": ["a/b"]}}]}`:             "is not a namespace",
		`{"delegate": [{"host": "a", "paths": {"/a": ["a"], "/a/": ["b"]}}]}`: "write it once",
		`{"except": [{"host": "a:80"}]}`:                                      "is not a hostname",
		`{"except": [{"path": "/a", "methods":[]}]}`:                          "spec.except[0].methods: the list is empty",
	} {
		p := readPolicy(spec)
		if !p.Invalid {
			t.Errorf("%s should be invalid", spec)
		}
		if messages := blocktest.FormatProblems(p.Problems); !strings.Contains(messages, want) {
			t.Errorf("%s: got\n%swant %q", spec, messages, want)
		}
	}
}

func TestAccessChecksGetNormalizedExceptions(t *testing.T) {
	p := readPolicy(`{"maintenance": {}, "except": [{"host": "*.Shop.test", "path": "/docs/", "methods": ["get"]}]}`)
	want := []filter.Origin{{Policy: "shop/p", Except: []filter.Exception{{Host: "*.shop.test", Path: "/docs", Methods: []string{"GET"}}}}}
	if p.Invalid {
		t.Fatalf("the policy should be valid:\n%s", blocktest.FormatProblems(p.Problems))
	}
	if got := filter.Origins(p.Blocks[0].Filters[0]); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// "?" stands for an invalid reference.
func TestParsePoliciesAnnotation(t *testing.T) {
	for list, want := range map[string]string{
		" ":                    "",
		"a":                    "shop/a",
		" a ,\n platform/b.c ": "shop/a platform/b.c",
		"a,":                   "shop/a ?",
		"a b":                  "?",
		"[a]":                  "?",
		"a/b/c":                "?",

		strings.Repeat("a,", 16) + "a": "?", // more than the limit of 16 policies
	} {
		var got []string
		ingress := claim.Key{Kind: "Ingress", Namespace: "shop"}
		for _, ref := range RefsFromAnnotations(ingress, map[string]string{snapshot.PoliciesAnnotation: list}) {
			if ref.Invalid != "" {
				got = append(got, "?")
			} else {
				got = append(got, ref.String())
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%q: got %q, want %q", list, got, want)
		}
	}
}
