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

// recordedCase holds Kubernetes objects, and the requests and responses that were recorded while ingress-nginx served them. All cases
// of a suite share the controller's ConfigMap and flags, and are replayed against one gateway.
type recordedCase struct {
	Suite, Name      string
	ConfigMap, Flags map[string]string
	// In a Secret's data, {"file": "wild.crt"} is a placeholder for a certificate or key that the test generates.
	Objects   []json.RawMessage
	Exchanges []exchange
}

type exchange struct {
	Request request
	Answer  fields
	// Skip and Only hold glob patterns of field names. Fields that match Skip are ignored. If Only is set, all others are ignored too.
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

func (e exchange) differences(got fields) (names []string) {
	for _, side := range []fields{e.Answer, got} {
		for name := range side {
			if e.Answer.quote(name) != got.quote(name) && e.shouldCompare(name, got) { // quote tells a missing field from an empty one
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// headersOnlyInHeadgate are the headers that headgate may send where ingress-nginx does not.
var headersOnlyInHeadgate = strings.Fields(`auth.x-original-uri auth.x-scheme auth.x-forwarded-host auth.x-forwarded-port auth.x-request-id
	errors.x-real-ip errors.x-forwarded-* errors.x-scheme errors.x-request-id`)

func (e exchange) shouldCompare(name string, got fields) bool {
	nameMatches := func(patterns []string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool {
			matched, _ := path.Match(pattern, name)
			return matched
		})
	}
	role, _, isDetail := strings.Cut(name, ".")
	onlyOneProductReachedMock := e.Answer.has(role) != got.has(role)
	if isDetail && onlyOneProductReachedMock {
		return false // that difference is reported once, in the field named after the role, and not for each header
	}
	if !e.Answer.has(name) && nameMatches(headersOnlyInHeadgate) {
		return false
	}
	return (e.Only == nil || nameMatches(e.Only)) && !nameMatches(e.Skip)
}

// allowances holds the intended differences of one case, from on-purpose.tsv. The value says whether that difference has occurred.
type allowances map[string]bool

// readAllowances returns the allowances of all cases, by "suite/name".
func readAllowances(t *testing.T) map[string]allowances {
	t.Helper()
	all := map[string]allowances{}
	_, rows, _ := strings.Cut(product.Read(t, "testdata/on-purpose.tsv"), "\n") // skips the line with the column names
	for row := range strings.Lines(rows) {
		columns := strings.Split(row, "\t")
		if len(columns) != 3 || columns[1] == "" {
			t.Fatalf("on-purpose.tsv: %q is not a case, a reason and allowances", row)
		}
		caseName, allowanceList := columns[0], columns[2]
		if all[caseName] == nil {
			all[caseName] = allowances{}
		}
		for allowance := range strings.FieldsSeq(allowanceList) {
			all[caseName][allowance] = false
		}
	}
	return all
}

// allow reports whether a field may differ in the exchange with this number, counted from 1. It marks the matching allowances as used.
// There are three forms:
//   - "2:body" allows any body in the second exchange.
//   - "2:body=x" allows only the body x.
//   - "2:status=400" allows all differences in that exchange if its status is 400.
func (a allowances) allow(number int, name string, got fields) (allowed bool) {
	for _, what := range []string{name, name + "=" + got[name], "status=" + got["status"]} {
		allowance := fmt.Sprintf("%d:%s", number, what)
		if _, listed := a[allowance]; listed {
			a[allowance] = true
			allowed = true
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
