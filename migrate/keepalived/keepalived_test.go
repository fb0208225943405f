package keepalived

import (
	"errors"
	"flag"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"github.com/rogpeppe/go-internal/txtar"

	"headgate/config"
)

var update = flag.Bool("update", false, "rewrite the expected files")

// Each archive has the input keepalived.conf, any included files, and the expected headgate.yaml and findings (the importer's messages to
// the user). The archive's comment may set options, one per line:
//
//	id: edge1       selects the conditional lines that begin with @edge1
//	include         follows include statements to other files of the archive
//	peer: 10.0.0.1  adds a host to the unicast peers of the input
func TestImport(t *testing.T) {
	names, err := filepath.Glob("testdata/*.txtar")
	if err != nil || len(names) == 0 {
		t.Fatalf("no cases: %v", err)
	}
	for _, name := range names {
		t.Run(strings.TrimSuffix(filepath.Base(name), ".txtar"), func(t *testing.T) {
			archive, err := txtar.ParseFile(name)
			if err != nil {
				t.Fatal(err)
			}
			result, err := Import(Source{"keepalived.conf", archiveFile(archive, "keepalived.conf")}, optionsOf(t, archive))
			got := map[string]string{"headgate.yaml": string(result.Text), "findings": formatFindings(result, err)}
			if *update {
				updateGolden(t, name, archive, got)
				return
			}
			for file, text := range got {
				if diff := cmp.Diff(string(archiveFile(archive, file)), text); diff != "" {
					t.Errorf("%s (-want +got):\n%s", file, diff)
				}
			}
			if err == nil {
				checkConfigLoads(t, result)
			}
		})
	}
}

func optionsOf(t *testing.T, archive *txtar.Archive) Options {
	t.Helper()
	var o Options
	for line := range strings.Lines(string(archive.Comment)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		switch key {
		case "id":
			o.ID = value
		case "peer":
			o.Peers = append(o.Peers, netip.MustParseAddr(value))
		case "include":
			o.Include = func(_, pattern string) ([]Source, error) {
				text := archiveFile(archive, pattern)
				if text == nil {
					return nil, errors.New("no such file")
				}
				return []Source{{pattern, text}}, nil
			}
		}
	}
	return o
}

func archiveFile(archive *txtar.Archive, name string) []byte {
	for _, f := range archive.Files {
		if f.Name == name {
			return f.Data
		}
	}
	return nil
}

func formatFindings(result Result, err error) string {
	var b strings.Builder
	for _, f := range result.Findings {
		b.WriteString(f.String() + "\n")
	}
	if err != nil {
		b.WriteString("error: " + err.Error() + "\n")
	}
	return b.String()
}

func updateGolden(t *testing.T, name string, archive *txtar.Archive, got map[string]string) {
	t.Helper()
	var inputFiles []txtar.File
	for _, f := range archive.Files {
		if _, isOutput := got[f.Name]; !isOutput {
			inputFiles = append(inputFiles, f)
		}
	}
	archive.Files = append(inputFiles, txtar.File{Name: "headgate.yaml", Data: []byte(got["headgate.yaml"])},
		txtar.File{Name: "findings", Data: []byte(got["findings"])})
	if err := os.WriteFile(name, txtar.Format(archive), 0o600); err != nil {
		t.Fatal(err)
	}
}

func checkConfigLoads(t *testing.T, result Result) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "headgate.yaml")
	if err := os.WriteFile(file, result.Text, 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Load(file, nil, config.SourceOptional)
	if err != nil {
		t.Fatalf("the configuration is refused: %v\n%s", err, result.Text)
	}
	if diff := cmp.Diff(result.Config, c, cmpopts.EquateComparable(netip.AddrPort{}, netip.Prefix{}), cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("the text does not say what the result does (-result +text):\n%s", diff)
	}
}

func TestSyntaxErrors(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"binary", "\x7fELF\x02\x00", "k.conf:1: the file contains the byte 0x7f"},
		{"zero byte", "global_defs {\n}\n\x00", "k.conf:3: the file contains the byte 0x00"},
		{"another encoding outside of a comment", "vrrp_instance K\xf6ln {\n}", "k.conf:1: the line is not valid UTF-8"},
		{"not closed", "vrrp_instance A {\n  virtual_ipaddress {\n  192.0.2.1\n}\n", "k.conf:1: the block of vrrp_instance is not closed"},
		{"closed twice", "vrrp_instance A {\n}\n}\n", "k.conf:3: this } has no matching {"},
		{"no keyword", "\n{\n}", "k.conf:2: this { has no keyword"},
		{"two blocks", "a {\n} {\n}", "k.conf:2: this { has no keyword"},
		{"quote", "a {\n auth_pass \"secret\n}", "k.conf:2: a double quote (\") is not closed"},
		{"deep", strings.Repeat("a {\n", maxDepth+1), "k.conf:17: blocks are nested more than 16 levels deep"},
		{"large", strings.Repeat("#", MaxBytes+1), "k.conf: the file and its includes are larger than 1048576 bytes"},
		{"parameter of itself", "$A=${A}${A}\nb ${A}", "k.conf:2: the parameters ($) expand to too much text"},
		{"many parameters", manyParameters(maxParameters + 1), "the file defines more than 1000 parameters"},
		{"doubling", doublingParameters(40), "the parameters ($) expand to too much text"},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := Import(Source{"k.conf", []byte(c.text)}, Options{})
			if _, ok := errors.AsType[*SyntaxError](err); !ok {
				t.Fatalf("got %v, want a SyntaxError", err)
			}
			// want may include the position, such as "k.conf:1", or begin after it.
			if !strings.HasPrefix(err.Error(), c.want) && !strings.Contains(err.Error(), ": "+c.want) {
				t.Fatalf("got %v, want %s", err, c.want)
			}
			if strings.Contains(err.Error(), "secret") {
				t.Error("the error shows what may be a password")
			}
		})
	}
}

func manyParameters(n int) string {
	var b strings.Builder
	for i := range n {
		b.WriteString("$P")
		for ; i > 0; i /= 26 {
			b.WriteByte(byte('A' + i%26))
		}
		b.WriteString("_=x\n")
	}
	return b.String()
}

// doublingParameters returns a file in which each parameter expands to two copies of the previous one. For n = 3:
//
//	$A=x
//	$AA=${A}${A}
//	$AAA=${AA}${AA}
//	b ${AAA}
func doublingParameters(n int) string {
	var b strings.Builder
	b.WriteString("$A=x\n")
	for i := 1; i < n; i++ {
		name, previous := strings.Repeat("A", i+1), strings.Repeat("A", i)
		b.WriteString("$" + name + "=${" + previous + "}${" + previous + "}\n")
	}
	b.WriteString("b ${" + strings.Repeat("A", n) + "}\n")
	return b.String()
}

func TestIncludesAreLimited(t *testing.T) {
	includeItself := func(string, string) ([]Source, error) {
		return []Source{{"b.conf", []byte("include b.conf\n")}}, nil
	}
	_, err := Import(Source{"a.conf", []byte("include b.conf")}, Options{Include: includeItself})
	const want = "b.conf: includes are nested more than 8 levels deep; check whether a file includes itself"
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
	includeTooManyFiles := func(string, string) ([]Source, error) {
		return make([]Source, maxFiles), nil
	}
	if _, err := Import(Source{"a.conf", []byte("include *")}, Options{Include: includeTooManyFiles}); err == nil ||
		!strings.Contains(err.Error(), "more than 100 files") {
		t.Errorf("got %v, want an error about too many files", err)
	}
}

// The file has 300 unknown keywords, with varying lengths of up to about 1,000 bytes. Both the number and the length of the findings
// must stay limited.
func TestManyFindingsAreBounded(t *testing.T) {
	var b strings.Builder
	for range 300 {
		padding := b.Len() % 977 // an arbitrary prime, so that the length varies from line to line
		b.WriteString("nonsense" + strings.Repeat("x", padding) + "\n")
	}
	b.WriteString("vrrp_instance A {\nvirtual_router_id 1\nvirtual_ipaddress {\n192.0.2.1\n}\n}\n")
	result, err := Import(Source{"k.conf", []byte(b.String())}, Options{})
	if err != nil {
		t.Fatal(err)
	}
	if n := len(result.Findings); n > maxFindings+1 { // one extra finding says how many were dropped
		t.Errorf("%d findings", n)
	}
	for _, f := range result.Findings {
		if n := len(f.String()); n > 600 {
			t.Errorf("a finding of %d characters", n)
		}
	}
}

// The file has 70 instances with 40 addresses each. Those 2,800 addresses exceed the limit of 2,000. The excess must be reported, and the
// configuration must still be valid.
func TestLimits(t *testing.T) {
	var b strings.Builder
	for i := range 70 {
		name := "V" + strings.Repeat("i", i) // V, Vi, Vii and so on
		b.WriteString("vrrp_instance " + name + " {\n interface eth0\n virtual_ipaddress {\n")
		for j := range 40 {
			b.WriteString(netip.AddrFrom4([4]byte{10, byte(i), 0, byte(j + 1)}).String() + "\n")
		}
		b.WriteString("}\n}\n")
	}
	result, err := Import(Source{"k.conf", []byte(b.String())}, Options{})
	if err != nil {
		t.Fatal(err)
	}
	addresses := 0
	for _, g := range result.Config.VIP.Groups {
		addresses += len(g.Addresses)
	}
	if addresses != maxAddresses || len(result.Config.VIP.Groups) > maxGroups {
		t.Errorf("%d groups, %d addresses", len(result.Config.VIP.Groups), addresses)
	}
	if !strings.Contains(formatFindings(result, nil), "more than 2000 addresses") {
		t.Errorf("the dropped addresses are not reported:\n%s", formatFindings(result, nil))
	}
	checkConfigLoads(t, result)
}

// Text from the input file must never reach the YAML or a message unescaped, and the password must never appear.
func TestInjection(t *testing.T) {
	const evil = "x\\ny: [1]\\e[2J" // in keepalived's escapes: a line break, a YAML key, and the terminal code that clears the screen
	file := `vrrp_instance "A\n  - name: evil: [}" {
  state "` + evil + `"
  interface "eth0, evil: true"
  virtual_router_id "51\n"
  priority "1 evil"
  virtual_ipaddress {
    192.0.2.1
    "192.0.2.2\", evil"
    192.0.2.3%eth0
    "::ffff:192.0.2.4" label "evil"
  }
  unicast_peer {
    "10.0.0.1, evil"
    fe80::1%eth0
  }
  notify "/bin/notify 'a b' \"c\\\": ${evil} \x1b[2J"
  authentication {
    auth_pass hunter2
  }
}
auth_pass hunter2
`
	result, err := Import(Source{"k.conf", []byte(file)}, Options{})
	if err != nil {
		t.Fatal(err)
	}
	checkConfigLoads(t, result)
	all := string(result.Text) + formatFindings(result, nil)
	if strings.Contains(all, "hunter2") {
		t.Errorf("the password is shown:\n%s", all)
	}
	isUnprintable := func(c rune) bool { return c < ' ' || c > '~' }
	if strings.ContainsFunc(strings.ReplaceAll(all, "\n", ""), isUnprintable) {
		t.Errorf("control characters:\n%q", all)
	}
	groups := result.Config.VIP.Groups
	hasOneAddress := len(groups) == 1 && len(groups[0].Addresses) == 1
	if !hasOneAddress || groups[0].Addresses[0] != "192.0.2.1" {
		t.Errorf("got the groups %+v, want only the valid address 192.0.2.1", groups)
	}
}

// A line that names a script has the form: KEYWORD "PROGRAM ARGUMENTS" [USER [GROUP]].
func TestCommands(t *testing.T) {
	for _, c := range []struct {
		raw  string
		argv []string
		user []string
		err  error
	}{
		{raw: `notify /bin/x`, argv: []string{"/bin/x"}},
		{raw: `notify /bin/x nobody nogroup`, argv: []string{"/bin/x"}, user: []string{"nobody", "nogroup"}},
		{raw: `notify "/bin/x a 'b c' d''e" nobody`, argv: []string{"/bin/x", "a", "b c", "de"}, user: []string{"nobody"}},
		{raw: `notify '/bin/x a'`, argv: []string{"/bin/x", "a"}},
		// \x41 is a hexadecimal "A", \102 is an octal "B", and \cA is Control-A. The tab separates two arguments.
		{raw: `notify "/bin/x \"a\" \\ \x41\102\cA\t1"`, argv: []string{"/bin/x", `"a"`, `\`, "AB\x01", "1"}},
		// Quotes may begin and end within a word.
		{raw: `notify abc" efg h "jkl`, argv: []string{"abc", "efg", "h", "jkl"}},
		{raw: `notify`, err: errNoProgram},
		{raw: `notify ""`, err: errNoProgram},
		{raw: `notify "''"`, err: errNoProgram},
		{raw: `notify 'x`, err: errQuote},
		{raw: `notify "x 'y"`, err: errQuote},
		{raw: `notify x\`, err: errEscape},
	} {
		got, err := readCommand(c.raw)
		if !errors.Is(err, c.err) {
			t.Errorf("%s: error %v, want %v", c.raw, err, c.err)
		}
		if diff := cmp.Diff(command{c.argv, c.user}, got, cmp.AllowUnexported(command{}), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s (-want +got):\n%s", c.raw, diff)
		}
	}
}

// The output must not depend on the iteration order of maps.
func TestDeterministic(t *testing.T) {
	archive, err := txtar.ParseFile("testdata/checks.txtar")
	if err != nil {
		t.Fatal(err)
	}
	var first string
	for range 20 {
		result, err := Import(Source{"keepalived.conf", archiveFile(archive, "keepalived.conf")}, Options{})
		if err != nil {
			t.Fatal(err)
		}
		got := string(result.Text) + formatFindings(result, nil)
		if first == "" {
			first = got
		} else if got != first {
			t.Fatalf("another result:\n%s\nthan\n%s", got, first)
		}
	}
}

func FuzzImport(f *testing.F) {
	names, err := filepath.Glob("testdata/*.txtar")
	if err != nil {
		f.Fatal(err)
	}
	for _, name := range names {
		archive, err := txtar.ParseFile(name)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(archiveFile(archive, "keepalived.conf"))
	}
	f.Add([]byte("vrrp_instance \"\\n- x\" {\nvirtual_ipaddress { 192.0.2.1/24 dev eth0\n 2001:db8::1 }\nnotify \"/x \\xff\" }"))
	f.Fuzz(func(t *testing.T, text []byte) {
		result, err := Import(Source{"k.conf", text}, Options{ID: "main"})
		var syntax *SyntaxError
		switch {
		case errors.As(err, &syntax), errors.Is(err, ErrNothing):
			return
		case err != nil:
			t.Fatal(err)
		}
		checkConfigLoads(t, result)
		for _, finding := range result.Findings {
			if strings.ContainsFunc(finding.String(), func(c rune) bool { return c < ' ' || c == 0x7f }) {
				t.Errorf("control characters: %q", finding.String())
			}
		}
	})
}
