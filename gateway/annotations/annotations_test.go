package annotations_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/filter/all"
	"headgate/gateway/model"
)

func TestEveryAnnotationIsDocumentedAndParsesItsExample(t *testing.T) {
	checkDeclarations(t, "Ingress", all.Annotations())
	checkDeclarations(t, "OfService", annotations.ServiceAnnotations())
}

func checkDeclarations(t *testing.T, listName string, declared []annotations.Annotation) {
	t.Helper()
	var names []string
	for _, a := range declared {
		names = append(names, a.Name)
		requiredDocs := []string{a.Doc, a.Values, a.Default, string(a.Risk), string(a.Scope)}
		if slices.Contains(requiredDocs, "") {
			t.Errorf("%s: documentation is missing: %+v", a.Name, a)
		}
		if err := a.Parse(a.Example, &annotations.Values{}); err != nil {
			t.Errorf("%s: its example %q does not parse: %v", a.Name, a.Example, err)
		}
		if err := a.Parse("", &annotations.Values{}); err == nil {
			t.Errorf("%s: an empty value parses", a.Name)
		}
	}
	if !slices.IsSorted(names) {
		t.Errorf("%s is not sorted by name: %v", listName, names)
	}
}

func ingressAnnotationNames() (list []string) {
	for _, a := range all.Annotations() {
		list = append(list, a.Name)
	}
	return list
}

func TestRisks(t *testing.T) {
	risks := map[string]annotations.Risk{}
	for _, a := range all.Annotations() {
		if risks[a.Name] != "" {
			t.Errorf("there are two annotations %s", a.Name)
		}
		risks[a.Name] = a.Risk
	}
	for name, want := range map[string]annotations.Risk{
		"server-snippet": annotations.Critical, "server-alias": annotations.High, "whitelist-source-range": annotations.Medium,
		"ssl-redirect": annotations.Low,
	} {
		if risks[name] != want {
			t.Errorf("risk of %s is %q, want %q", name, risks[name], want)
		}
	}
	reader := all.NewReader("")
	if reader.Knows("no-such-thing") {
		t.Error("the reader knows an annotation that does not exist")
	}
	if !reader.Knows("enable-cors") {
		t.Error("the reader does not know enable-cors")
	}
}

func TestReadParsesOnlyItsOwnPrefix(t *testing.T) {
	values, faults := all.NewReader("").Read(map[string]string{
		"nginx.ingress.kubernetes.io/use-regex":      "true",
		"nginx.ingress.kubernetes.io/rewrite-target": "/$1",
		// Booleans are parsed as by strconv.ParseBool, so "0" is false, and "T" and "TRUE" are true.
		"nginx.ingress.kubernetes.io/ssl-redirect":            "0",
		"nginx.ingress.kubernetes.io/force-ssl-redirect":      "T",
		"nginx.ingress.kubernetes.io/preserve-trailing-slash": "TRUE",
		"edge.example/use-regex":                              "nonsense",
		"nginx.ingress.kubernetes.io.evil/x":                  "nonsense",
		"kubernetes.io/ingress.class":                         "nginx",
	})
	off := false
	want := annotations.Values{
		RewriteTarget: claim.Rewrite{Text: "/$1", Parts: []model.RewritePart{{Literal: "/"}, {Group: 1}}},
		UseRegex:      true, SSLRedirect: &off, ForceSSLRedirect: true, PreserveTrailingSlash: true,
	}
	if diff := cmp.Diff(want, values); diff != "" || faults != nil {
		t.Errorf("faults %v, values (-want +got):\n%s", faults, diff)
	}
}

func TestReadReportsInvalidAndUnknownAnnotations(t *testing.T) {
	values, faults := all.NewReader("edge.example").Read(map[string]string{
		"edge.example/use-regex":                   "yes",
		"edge.example/rewrite_target":              "/",
		"edge.example/USE-REGEX":                   "true",
		"edge.example/":                            "",
		"edge.example/" + strings.Repeat("x", 500): "",
		"edge.example/ssl-redirect":                strings.Repeat("y", 100_000),
	})
	if diff := cmp.Diff(annotations.Values{}, values); diff != "" {
		t.Errorf("values (-want +got):\n%s", diff)
	}
	kinds := map[string]annotations.FaultKind{}
	for _, f := range faults {
		kinds[f.Name] = f.Kind
		if len(f.Message) > 1000 || !strings.Contains(f.Message, strings.TrimPrefix(f.Name, "edge.example/")) {
			t.Errorf("message %q, want at most 1000 bytes that name the annotation", f.Message)
		}
	}
	// An invalid ssl-redirect falls back to its default value, but an invalid use-regex does not.
	want := map[string]annotations.FaultKind{
		"edge.example/use-regex": annotations.Invalid, "edge.example/ssl-redirect": annotations.Defaulted,
		"edge.example/rewrite_target": annotations.Unknown, "edge.example/USE-REGEX": annotations.Unknown,
		"edge.example/": annotations.Unknown, "edge.example/" + strings.Repeat("x", 500): annotations.Unknown,
	}
	if diff := cmp.Diff(want, kinds); diff != "" {
		t.Errorf("kinds (-want +got):\n%s", diff)
	}
	if !slices.IsSortedFunc(faults, func(a, b annotations.Fault) int { return strings.Compare(a.Name, b.Name) }) {
		t.Error("faults are not sorted")
	}
}

// Each unknown name maps to the name that its fault must suggest. "" means that no name is similar enough.
func TestMisspelledNamesGetASuggestion(t *testing.T) {
	r := all.NewReader("")
	for misspelled, hint := range map[string]string{
		"rewrite_target": "rewrite-target", "ssl-redirec": "ssl-redirect", "proxybodysize": "proxy-body-size",
		"cors-allow-origins": "cors-allow-origin", "x": "", "completely-different": "", "canary-wieght": "canary-weight",
	} {
		_, faults := r.Read(map[string]string{annotations.DefaultPrefix + "/" + misspelled: "1"})
		_, after, found := strings.Cut(faults[0].Message, "did you mean "+annotations.DefaultPrefix+"/")
		wantHint := hint != ""
		if found != wantHint || strings.TrimSuffix(after, "?") != hint {
			t.Errorf("%s: %q, want the hint %q", misspelled, faults[0].Message, hint)
		}
	}
}

func TestAnExactNameWithoutItsPrefixIsReported(t *testing.T) {
	const prefix = annotations.DefaultPrefix + "/"
	for written, c := range map[string]struct {
		intended    string
		failsClosed bool
	}{
		"limit-rps":                   {intended: prefix + "limit-rps"},
		"headgate.io/proxy-body-size": {intended: prefix + "proxy-body-size"},
		"acme":                        {intended: "headgate.io/acme"},
		"auth-url":                    {intended: prefix + "auth-url", failsClosed: true},
		"headgate.io/auth-url":        {intended: prefix + "auth-url", failsClosed: true},
	} {
		_, faults := all.NewReader("").Read(map[string]string{written: "10"})
		if len(faults) != 1 || !strings.HasSuffix(faults[0].Message, "write "+c.intended) || faults[0].FailsClosed != c.failsClosed ||
			(faults[0].Kind == annotations.Invalid) != c.failsClosed {
			t.Errorf("%s: got %+v, want %+v", written, faults, c)
		}
	}
	if _, faults := all.NewReader("").Read(map[string]string{"limit-rp": "1", "example.com/limit-rps": "1"}); len(faults) > 0 {
		t.Errorf("annotations of other tools are reported: %+v", faults)
	}
}

// A rewrite target consists of literal text and the capture groups $1 to $9. So "$12" is group 1, followed by the text "2".
func TestParseRewriteTarget(t *testing.T) {
	literal := func(s string) model.RewritePart { return model.RewritePart{Literal: s} }
	group := func(n int) model.RewritePart { return model.RewritePart{Group: n} }
	for in, want := range map[string][]model.RewritePart{
		"/":              {literal("/")},
		"/$2":            {literal("/"), group(2)},
		"$1":             {group(1)},
		"$1$2":           {group(1), group(2)},
		"/a/$1/b/$12":    {literal("/a/"), group(1), literal("/b/"), group(1), literal("2")},
		"/x?y=$1&z":      {literal("/x?y="), group(1), literal("&z")},
		"/ä b;}{\"'\\#%": {literal("/ä b;}{\"'\\#%")},
	} {
		got, err := annotations.ParseRewriteTarget(in)
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%q: error %v, parts (-want +got):\n%s", in, err, diff)
		}
	}
	for in, want := range map[string]string{
		"":                        "empty",
		"x":                       "begin it with",
		"http://x/":               "begin it with",
		"/$":                      "capture group",
		"/$0":                     "capture group",
		"/$$1":                    "capture group",
		"/$host":                  "capture group",
		"/${1}":                   "capture group",
		"/a\nb":                   "control byte",
		"/a\x00":                  "control byte",
		"/\x7f":                   "control byte",
		strings.Repeat("/", 2049): "at most 2048",
		strings.Repeat("$1", 33):  "at most 32",
	} {
		if _, err := annotations.ParseRewriteTarget(in); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.20q: error %v, want one with %q", in, err, want)
		}
	}
}

func FuzzParseRewriteTarget(f *testing.F) {
	for _, s := range []string{"/", "/$2", "$1", "/$1/x?y=$2", "/$", "/$host", "/a\nb", "/$12$3", "\xff", "/\xff$1"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		parts, err := annotations.ParseRewriteTarget(s)
		if err != nil {
			return
		}
		var rejoined strings.Builder
		for i, p := range parts {
			isGroup := p.Group > 0
			isLiteral := p.Literal != ""
			switch {
			case p.Group > 9 || p.Group < 0:
				t.Errorf("%q: part %d is %+v, want a group from 1 to 9", s, i, p)
			case isGroup == isLiteral:
				t.Errorf("%q: part %d is %+v, want either a group or a literal", s, i, p)
			case isGroup:
				rejoined.WriteString("$" + string(rune('0'+p.Group)))
			case i > 0 && parts[i-1].Group == 0:
				t.Errorf("%q: two literals follow each other", s)
			default:
				rejoined.WriteString(p.Literal)
			}
		}
		if rejoined.String() != s {
			t.Errorf("%q became %q", s, rejoined.String())
		}
	})
}

// FuzzRead checks that no annotation's parser panics, and that a rejected value leaves the result unchanged. The exception is a value that
// is too large, which some annotations replace with their maximum.
func FuzzRead(f *testing.F) {
	for _, a := range all.Annotations() {
		f.Add(a.Name, a.Example)
		f.Add(a.Name, "")
	}
	f.Add("rewrite-taget", "/")
	f.Add("auth-url", "http://$host")
	known := ingressAnnotationNames()
	f.Fuzz(func(t *testing.T, name, value string) {
		full := annotations.DefaultPrefix + "/" + name
		values, faults := all.NewReader("").Read(map[string]string{full: value})
		if len(faults) > 1 {
			t.Errorf("%q: %d faults for one annotation", name, len(faults))
		}
		// A value that parses by itself may still be rejected for a conflict with other annotations. Such a fault is not checked here.
		if len(faults) == 1 && !valueParses(all.Annotations(), name, value) {
			// A fault has the kind Defaulted if the value was replaced, either with the default or with the maximum. Only the message tells the two
			// apart.
			capped := faults[0].Kind == annotations.Defaulted && !strings.Contains(faults[0].Message, "the default is used")
			if diff := cmp.Diff(annotations.Values{}, values); diff != "" && !capped {
				t.Errorf("a refused annotation changed the values:\n%s", diff)
			}
			wantUnknown := !slices.Contains(known, name)
			gotUnknown := faults[0].Kind == annotations.Unknown
			if gotUnknown != wantUnknown {
				t.Errorf("%q: the fault has kind %s, want Unknown: %v", name, faults[0].Kind, wantUnknown)
			}
		}
	})
}

func TestFaultsDoNotDependOnMapOrder(t *testing.T) {
	in := map[string]string{}
	for _, name := range ingressAnnotationNames() {
		in[annotations.DefaultPrefix+"/"+name] = "nonsense"
	}
	_, want := all.NewReader("").Read(in)
	for range 20 {
		if _, got := all.NewReader("").Read(maps.Clone(in)); !slices.Equal(got, want) {
			t.Fatal("equal annotations give different faults")
		}
	}
}
