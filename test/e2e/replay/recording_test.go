package replay

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/product"
)

// recordedCase is a few objects, and what ingress-nginx did with requests for them. The cases of a suite share the ConfigMap, the flags
// of the controller, and one gateway.
type recordedCase struct {
	Suite, Name      string
	ConfigMap, Flags map[string]string
	// In the data of a Secret, {"file": "wild.crt"} stands for a certificate or key that the test makes.
	Objects   []json.RawMessage
	Exchanges []exchange
}

type exchange struct {
	Request request
	Answer  fields
	// Skip and Only are patterns of the fields that are not compared, and of the only ones that are.
	Skip, Only []string
}

func readRecording(t *testing.T) (cases []recordedCase) {
	t.Helper()
	file, err := os.Open("testdata/recorded.jsonl.gz")
	product.Must(t, err)
	defer file.Close()
	text, err := gzip.NewReader(file)
	product.Must(t, err)
	lines := json.NewDecoder(text)
	lines.DisallowUnknownFields()
	for lines.More() {
		var c recordedCase
		product.Must(t, lines.Decode(&c))
		cases = append(cases, c)
	}
	return cases
}

// differences lists the fields in which an answer is not the recorded one, sorted.
func (e exchange) differences(got fields) (names []string) {
	for _, side := range []fields{e.Answer, got} {
		for name := range side {
			if e.Answer.quote(name) != got.quote(name) && e.compares(name, got) {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// additions are the headers that headgate may send where ingress-nginx does not.
var additions = strings.Fields(`auth.x-original-uri auth.x-scheme auth.x-forwarded-host auth.x-forwarded-port auth.x-request-id
	errors.x-real-ip errors.x-forwarded-* errors.x-scheme errors.x-request-id`)

func (e exchange) compares(name string, got fields) bool {
	matches := func(patterns []string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			matched, _ := path.Match(pattern, name)
			return matched
		})
	}
	if role, _, isDetail := strings.Cut(name, "."); isDetail && e.Answer.has(role) != got.has(role) {
		return false // it is enough to say that only one of them has reached that mock
	}
	if !e.Answer.has(name) && matches(additions) {
		return false
	}
	return (e.Only == nil || matches(e.Only)) && !matches(e.Skip)
}

// allowances are those of one case in on-purpose.tsv, each with whether a difference has needed it.
type allowances map[string]bool

// readAllowances returns them by "suite/name".
func readAllowances(t *testing.T) map[string]allowances {
	t.Helper()
	all := map[string]allowances{}
	_, rows, _ := strings.Cut(product.Read(t, "testdata/on-purpose.tsv"), "\n")
	for row := range strings.Lines(rows) {
		columns := strings.Split(row, "\t")
		if len(columns) != 3 || columns[1] == "" {
			t.Fatalf("on-purpose.tsv: %q is not a case, a reason and allowances", row)
		}
		if all[columns[0]] == nil {
			all[columns[0]] = allowances{}
		}
		for _, allowance := range strings.Fields(columns[2]) {
			all[columns[0]][allowance] = false
		}
	}
	return all
}

// allow reports whether a field may differ in the exchange with this number, from 1.
func (a allowances) allow(number int, name string, got fields) (allowed bool) {
	for _, what := range []string{name, name + "=" + got[name], "status=" + got["status"]} {
		allowance := fmt.Sprintf("%d:%s", number, what)
		if _, listed := a[allowance]; listed {
			a[allowance], allowed = true, true
		}
	}
	return allowed
}

func (a allowances) unneeded() (list []string) {
	for allowance, needed := range a {
		if !needed {
			list = append(list, allowance)
		}
	}
	slices.Sort(list)
	return list
}
