package gatewayapi_test

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"headgate/gateway/compose/composetest"
	"headgate/gateway/luastate"
)

// YAML templates for valid filters and matches. httpAndGRPCFilters lists alternatives without the enclosing "<" and ">", so that more can
// be added.
const (
	httpAndGRPCFilters = `{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: b}], remove: [c]}}|` +
		`{type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: a, value: b}]}}|` +
		`{type: RequestMirror, requestMirror: {backendRef: {name: app, port: 80}, <percent: 5|fraction: {numerator: 1, denominator: 3}>}}`
	anyPath   = `path: {<type: ReplacePrefixMatch, replacePrefixMatch|type: ReplaceFullPath, replaceFullPath>: /b}`
	anyFilter = `<` + httpAndGRPCFilters + `|` +
		`{type: URLRewrite, urlRewrite: {` + anyPath + `}}|` +
		`{type: RequestRedirect, requestRedirect: {port: 8, ` + anyPath + `}}|` +
		`{type: CORS, cors: {allowOrigins: ['https://*.example'], allowMethods: [GET]}}|` +
		`{type: ExternalAuth, externalAuth: {<protocol: HTTP, http: {path: /a}|protocol: GRPC, grpc: {}>, backendRef: {name: app, port: 80}}}>`
	anyValueMatches = `[{name: a, value: b, type: <Exact|RegularExpression>}]`
)

// corruptFields walks v recursively, and replaces about one value in 25 with a zero, duplicated or unusual value.
func corruptFields(rng *rand.Rand, v reflect.Value) {
	corrupt := rng.IntN(25) == 0
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for _, field := range v.Fields() {
			corruptFields(rng, field)
		}
	case corrupt && rng.IntN(3) == 0:
		v.SetZero()
	case kind == reflect.Pointer:
		if corrupt {
			v.Set(reflect.New(v.Type().Elem()))
		}
		if !v.IsNil() {
			corruptFields(rng, v.Elem())
		}
	case kind == reflect.Slice:
		if corrupt {
			doubled := reflect.AppendSlice(v, v)
			zeroElement := reflect.Zero(v.Type().Elem())
			v.Set(reflect.Append(doubled, zeroElement))
		}
		for i := range v.Len() {
			corruptFields(rng, v.Index(i))
		}
	case corrupt && kind == reflect.String:
		// A space-separated list of awkward hostnames, paths, control characters, addresses, durations and misplaced enum values.
		texts := strings.Split("* *. . / // /% /%00 /%ff /a/../ a/b \x00 \r\n"+
			" \" $a ( ü A.Example :: 0.0.0.0 192.0.2.10 0s -1s 9999999h Host Secret Header Hostname CORS "+strings.Repeat("a", 5000), " ")
		v.SetString(texts[rng.IntN(len(texts))])
	case corrupt && v.CanInt():
		numbers := []int64{-1, 1, 80, 65536 + 80, math.MaxInt32, math.MinInt32} // 65536 + 80 becomes port 80 if it is cut to 16 bits.
		v.SetInt(numbers[rng.IntN(len(numbers))])
	}
}

// Manifest files are not validated against a CRD, so any field can be missing or out of range. Translating such objects must not panic,
// must produce valid JSON for nginx, and must give short, well-formed error messages.
func FuzzDamagedObjects(f *testing.F) {
	edits := randomEdits()
	// This HTTPRoute is added four times, so that it is chosen more often.
	for range 4 {
		const (
			match    = "{path: {type: <Exact|PathPrefix|PathPrefix|RegularExpression>, value: /a}, <headers|queryParams>: " + anyValueMatches + "}"
			setting  = "<timeouts: {request: 1s}|retry: {codes: [503], attempts: 2, backoff: 1s}|sessionPersistence: {absoluteTimeout: 1h}>"
			backends = "[{name: app, port: 80, weight: 2}, {name: app, port: 80, filters: [" + anyFilter + "]}]"
			rule     = "{matches: [" + match + "], " + setting + ", filters: [" + anyFilter + "], backendRefs: " + backends + "}"
		)
		edits = append(edits, [2]string{"HTTPRoute a/<u|v>", "spec: {" + toEdge + ", rules: [" + rule + "]}"})
	}
	const grpcMatch = "{method: {type: <Exact|RegularExpression>, <service|method>: a}, headers: " + anyValueMatches + "}"
	const grpcRule = "{matches: [" + grpcMatch + "], filters: [<" + httpAndGRPCFilters + ">], backendRefs: [{name: app, port: 80}]}"
	edits = append(edits, [2]string{"GRPCRoute a/u", "spec: {" + toEdge + ", hostnames: [g.example], rules: [" + grpcRule + "]}"})
	f.Add(uint64(0))
	f.Add(uint64(5))
	f.Fuzz(func(t *testing.T, seed uint64) {
		s := newScene(t)
		rng := rand.New(rand.NewPCG(seed, 0))
		s.putGateway(webListener)
		if seed%2 == 0 { // Half of the runs have no address pools.
			s.Options.Addresses.Pools = nil
		}
		for range 100 {
			edit := edits[rng.IntN(len(edits))]
			name, manifest := choose(rng, edit[0]), choose(rng, edit[1])
			object := s.Apply(name, manifest)
			if spec := reflect.ValueOf(object).Elem().FieldByName("Spec"); spec.IsValid() {
				corruptFields(rng, spec)
			}
			r := s.Build()
			for _, o := range luastate.NewEncoder().Encode(r.Model).Objects() {
				if !o.Keep && !json.Valid(o.Body) { // Keep means that nginx retains its current value, so nothing is sent.
					t.Fatalf("%s is not JSON: %s", o.Key, o.Body)
				}
			}
			for _, p := range r.Problems {
				const maxMessageBytes = 2000
				hasFormatError := strings.Contains(p.Message, "%!") // fmt writes this for a wrong verb or a missing argument.
				if len(p.Message) > maxMessageBytes || strings.ContainsAny(p.Message, "\x00\n") || hasFormatError {
					t.Fatalf("%s %s: %.300q", p.Object, p.Field, p.Message)
				}
			}
		}
	})
}

// The CRDs accept any text as the name in a reference. An invalid name must not be watched, and must be escaped in messages.
func TestImpossibleNamesAreQuotedAndNotWatched(t *testing.T) {
	s := newScene(t)
	// The name of the Secret contains a slash, and the name of the ConfigMap is the escape sequence that clears a terminal.
	s.putGateway(`{name: web, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: b/cert}]}}`,
		`tls: {frontend: {default: {validation: {caCertificateRefs: [{kind: ConfigMap, name: "\e[2J"}]}}}}`)
	r := s.Build()
	if len(r.BackendSecrets)+len(r.ConfigMaps) > 0 {
		t.Errorf("the Secrets %q and the ConfigMaps %q are watched, want none", r.BackendSecrets, r.ConfigMaps)
	}
	if text := string(composetest.Problems(r)); !strings.Contains(text, `a/"\x1b[2J"`) {
		t.Errorf("the problems lack the escaped name: %q", text)
	}
}
