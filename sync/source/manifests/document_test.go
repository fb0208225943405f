package manifests

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

func utf16LE(ascii string) string { return strings.Join(strings.Split(ascii, ""), "\x00") + "\x00" }

// Whatever the encoding, line endings or separators, every document of a file must either be read or cause a fault (an error message).
func TestNoDocumentIsDropped(t *testing.T) {
	a, b := ingress("a", "a.test"), ingress("b", "b.test") // two manifests of 16 lines each
	both := a + "---\n" + b
	for name, text := range map[string]string{
		"PowerShell":          "\xff\xfe" + utf16LE(strings.ReplaceAll(both, "\n", "\r\n")),
		"CR":                  strings.ReplaceAll(both, "\n", "\r"),
		"NEL":                 strings.ReplaceAll(both, "\n", "\u0085"),
		"LS":                  strings.ReplaceAll(both, "\n", "\u2028"),
		"PS":                  strings.ReplaceAll(both, "\n", "\u2029"),
		"BOM before a marker": "\uFEFF" + a + "\uFEFF---\n" + b,
		"BOM after a marker":  a + "---\n\uFEFF" + b,
		"comment on a marker": a + "---\t# b\n" + b,
		"comment at a marker": a + "---# b\n" + b,
		"end marker":          a + "... # a\n" + b,
	} {
		t.Run(name, func(t *testing.T) {
			expectSnapshot(t, snapshotOf(t, text), "Ingress default/a a.test @f:1", "Ingress default/b b.test @f:18")
		})
	}
	secret := func(name string) string {
		return `{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "` + name + `"}}`
	}
	// JSON objects may be separated by a BOM, a CR or "...". Of these three, only the CR starts a new line.
	expectSnapshot(t, snapshotOf(t, "\uFEFF"+secret("a")+"\uFEFF"+secret("b")+"\r"+secret("c")), "Secret default/a @f:1",
		"Secret default/b @f:1", "Secret default/c @f:2")
	expectSnapshot(t, snapshotOf(t, secret("a")+"\n... "+secret("b")), "Secret default/a @f:1", "Secret default/b @f:2")
	// A %YAML directive may follow a document that has no end marker.
	expectSnapshot(t, snapshotOf(t, serviceManifest+"%YAML 1.1\n---\n"+secret("b")), "Service default/web @f:1", "Secret default/b @f:8")

	// Each of these files is invalid, and must yield exactly one fault that contains want. In the Latin-1 case, "f:24" is the line of b.test.
	indentedService := "  " + strings.ReplaceAll(serviceManifest, "\n", "\n  ")
	for _, c := range []struct{ name, text, want string }{
		{"two JSON objects after a YAML comment", "# two\n" + secret("a") + "\n" + secret("b"), "write --- between documents"},
		{"an indented document, then an unindented one", indentedService + "\n" + a, "write --- between documents"},
		{"a non-breaking space after a colon", strings.Replace(a, "kind: ", "kind:\u00a0", 1), "non-breaking space"},
		{"a Markdown fence", "```yaml\n" + a + "```\n", "the fence of a Markdown code block"},
		{"the end of a Markdown fence", a + "```\n", "the fence of a Markdown code block"},
		{"a tab as indentation", strings.Replace(a, "  name", "\tname", 1), "not tabs"},
		{"no marker between two documents", a + b, "write --- between documents"},
		{"UTF-16 with an odd number of bytes", "\xff\xfe" + utf16LE(both) + "x", "this is not YAML"},
		{"UTF-16 without a BOM", utf16LE(both), "f:1: this is not YAML: it has zero bytes, as in UTF-16 without a byte order mark"},
		{"UTF-16 after UTF-8", a + utf16LE("---\n"+b), "f:17: this is not YAML: it has zero bytes"},
		{"UTF-8 after UTF-16", "\xff\xfe" + utf16LE(a) + "---\n" + b, "this is not YAML"},
		{"Latin-1 text", strings.Replace(both, "b.test", "k\xf6ln.test", 1), "f:24: this is not YAML: it has bytes that are not UTF-8"},
		{"a BOM but no line break before a marker", strings.Replace(both, "number: 80\n---", "number: 80\uFEFF---", 1), "this is not YAML"},
	} {
		if got := describeSnapshot(snapshotOf(t, c.text)); len(got) != 1 || !strings.Contains(got[0], c.want) {
			t.Errorf("%s: got %q, want a fault with %q", c.name, got, c.want)
		}
	}
}

// Error messages must never leak the values of a Secret. The invalid manifests below have three kinds of secret values. S stands for the
// password "hunter2", § stands for the single secret character "^", and 737373 is a numeric secret.
func TestErrorMessagesDoNotLeakSecretValues(t *testing.T) {
	const head = "apiVersion: v1\nkind: Secret\nmetadata: {name: db}\n"
	var texts []string
	// Each value is an unquoted password that YAML misreads, for example as an alias (*S), a map ({{S}}) or a number.
	for _, value := range []string{
		"*S", "{{S}}", "{{ .S }}", "{[S]: a}", "{~: S}", "{S, S}", "!!int S", "!!float S", "!!bool S", "!!timestamp S", "!!null S", "!!binary S!",
		"!S!S S", "&S [*S]", "[S]", "{S: S}", "S: S", `"S`, `"\S"`, `"S" S`, "'S'S'", "@S", "%S",
		"`S", "|S", ">S", "- S", "? S", "S\x01", "S\xff",
		"[.nan, S]", "{<<: S}", "737373", "737373.5", "[737373]", "S\n  S", "a\nS: S", "a\nS:\n",
	} {
		texts = append(texts, head+"stringData:\n  password: "+value+"\n", head+"data:\n  password: "+value+"\n")
	}
	// Add manifests with a secret value in other wrong places, and three in invalid JSON.
	texts = append(texts, head+"data: {password: S!}", head+"stringData: S", head+"immutable: S", "S",
		"apiVersion: v1\nkind: Secret\nmetadata: {name: db, creationTimestamp: S}", "apiVersion: v1\nkind: Secret\nmetadata: {name: db, S}",
		`{"kind": "Secret", "data": {"a": §}}`, `{"kind": "Secret", "data": {"a": "\§"}}`, `{"kind": "Secret", "data": {"a": "b"§}}`)
	// Earlier pairs take precedence. The first pair changes nothing, and only keeps the S in "Secret" from being replaced.
	insertSecrets := strings.NewReplacer("Secret", "Secret", "S", "hunter2", "§", "^")
	for _, text := range texts {
		text = insertSecrets.Replace(text)
		faults := Parse("f", []byte(text)).Faults
		// Every text must cause a fault, except for the list of numbers, which is only checked for leaks.
		if len(faults) == 0 && !strings.Contains(text, "password: [737373]") {
			t.Errorf("%q has no fault", text)
		}
		for _, f := range faults {
			message := fmt.Sprint(f)
			// Search for "unter2", because a parser may consume the first letter, for example as the escape \h.
			if strings.Contains(message, "unter2") || strings.Contains(message, "737373") || strings.Contains(message, "^") {
				t.Errorf("%q: %s", text, message)
			}
		}
	}
	expectSnapshot(t, snapshotOf(t, head+"stringData:\n  password: *hunter2\n"),
		"fault f:5: this is not YAML: an alias has no complete anchor before it: put a value that begins with * into quotes")
}

// YAML aliases can make a small file expand to a huge document. The size limits must apply to the expanded size, and the parser must reject
// such a document without allocating that much memory.
func TestSizeLimitsApplyToExpandedAliases(t *testing.T) {
	configMap := func(size, aliases int) string {
		text := "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\ndata:\n  a: &a " + strings.Repeat("x", size) + "\n"
		for i := range aliases {
			text += fmt.Sprintf("  k%d: *a\n", i)
		}
		return text
	}
	// merged copies a value of 100 KiB into 1,000 list items, with YAML's merge key "<<".
	merged := "a: &a {b: " + strings.Repeat("x", 100<<10) + "}\nc:\n" + strings.Repeat("- <<: *a\n", 1000)
	for _, c := range []struct{ name, text, want string }{
		{"one object", configMap(100<<10, 1000), "the document is larger than 3 MiB"},
		{"merge keys", merged, "the document is larger than 3 MiB"},
		{"a small file", configMap(5<<10, 500), "grows more than 100 times"},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		faults := Parse("f", []byte(c.text)).Faults
		runtime.ReadMemStats(&after)
		if len(faults) != 1 || !strings.Contains(faults[0].Message, c.want) {
			t.Errorf("%s: %v", c.name, faults)
		}
		if used := after.TotalAlloc - before.TotalAlloc; used > 20<<20 {
			t.Errorf("%s: %d KiB of input took %d MiB", c.name, len(c.text)>>10, used>>20)
		}
	}
	// Each of these seven documents expands to about 2.5 MiB. With the last one, the file exceeds its limit of 16 MiB.
	text := []byte(strings.Repeat(configMap(100<<10, 25), 7))
	reader, refused := newYAMLReader(text), 0
	for _, p := range splitDocuments(text) {
		if _, err := reader.parseTree(p); err != nil && strings.Contains(err.text, "the file is larger than 16 MiB") {
			refused++
		}
	}
	if refused != 1 {
		t.Errorf("%d of 7 documents of 2.5 MiB each are refused, want the last", refused)
	}
	if set := Parse("f", []byte(configMap(1<<10, 20))); len(set.Objects) != 1 {
		t.Errorf("a few aliases: %v", set.Faults)
	}
}

func TestAMergedKeyMayBeOverriddenOnce(t *testing.T) {
	const head = "apiVersion: v1\nkind: Secret\nmetadata:\n  <<: {name: a, namespace: shop}\n  name: b\n"
	expectSnapshot(t, snapshotOf(t, head), "Secret shop/b @f:1")
	expectSnapshot(t, snapshotOf(t, head+"  name: c\n"), `fault f:6: this is not YAML: key "name" already set in map: remove one`)
}

func TestTheLimitOfAnObjectAppliesToEachItemOfAList(t *testing.T) {
	list := func(sizes ...int) (asJSON, asYAML string) {
		var items []string
		for i, size := range sizes {
			items = append(items, fmt.Sprintf(`{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c%d"}, "data": {"a": %q}}`,
				i, strings.Repeat("x", size)))
		}
		return `{"apiVersion": "v1", "items": [` + strings.Join(items, ",\n") + `], "kind": "List"}`,
			"apiVersion: &version v1\nitems:\n- " + strings.Join(items, "\n- ") + "\nkind: List\nmetadata: {resourceVersion: *version}\n"
	}
	longJSON, longYAML := list(900<<10, 900<<10, 900<<10, 900<<10)
	for _, text := range []string{longJSON, longYAML} {
		if set := Parse("f", []byte(text)); len(set.Objects) != 4 || len(set.Faults) > 0 {
			t.Errorf("%.20s: got %d of 4 objects, and the faults %v", text, len(set.Objects), set.Faults)
		}
	}
	largeJSON, largeYAML := list(1, maxObjectBytes)
	for _, c := range []struct{ text, want string }{
		{largeJSON, "item 2 of the List is larger than 3 MiB"},
		{largeYAML, "item 2 of the List is larger than 3 MiB"},
		{strings.Replace(longJSON, `"List"`, `"Lists"`, 1), "the object is larger than 3 MiB"},
		{strings.Replace(longYAML, "kind: List", "kind: Lists", 1), "the document is larger than 3 MiB"},
	} {
		if set := Parse("f", []byte(c.text)); len(set.Objects) > 0 || len(set.Faults) != 1 || !strings.Contains(set.Faults[0].Message, c.want) {
			t.Errorf("%.20s: got %d objects and the faults %v, want %q", c.text, len(set.Objects), set.Faults, c.want)
		}
	}
}

func TestOlderVersionsOfGatewayAPIGetNoWarning(t *testing.T) {
	set := Parse("f", []byte(`{apiVersion: gateway.networking.k8s.io/v1beta1, kind: ReferenceGrant, metadata: {name: a},
  spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: b}], to: [{group: "", kind: Service}]}}`))
	if len(set.Objects) != 1 || len(set.Faults) > 0 {
		t.Errorf("got %d objects and the faults %v", len(set.Objects), set.Faults)
	}
}
