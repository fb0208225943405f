package authenticate

import (
	"cmp"
	"encoding/base64"
	"slices"
	"strings"
	"testing"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/blocktest"
	"headgate/gateway/model"
	"headgate/test/kit/filtertest"
)

func worldWithSecrets() *blocktest.World {
	return &blocktest.World{Secrets: map[string]map[string]string{
		"keys":  {"ann": "0123456789abcdef\n"},
		"file":  {"auth": "ann:{PLAIN}x"},
		"users": {"users": "# staff\nann:{PLAIN}x"},
		"two":   {"a": "ann:{PLAIN}x", "b": "bob:{PLAIN}x"}, // invalid: two htpasswd files
		"map":   {"ann": "{PLAIN}x"},
		"hook":  {"secret": "whsec_MDEyMzQ1Njc4OWFiY2RlZg==\n", "previous": "MDEyMzQ1Njc4OWFiY2RlRg"}, // HMAC keys in base64
		"other": {"token": "0123456789abcdef"},                                                        // has neither users nor the key "secret"
		"text":  {"secret": "not base64!"},
	}}
}

// API keys and user lists are sent separately, under names that contain a hash. So the expected JSON has two placeholders: SHARED for the
// name of the list of keys, and USERS for the hash of the list of users.
func TestPushedJSON(t *testing.T) {
	for _, c := range []struct{ methodYAML, want string }{
		{
			methodYAML: `apiKey: {secret: keys, claims: {plan: free}}`,
			want:       `"apikey":{"from":"X-Api-Key","issuer":"shop/keys","claims":[["plan","free"]],"pages":["SHARED"]}`,
		},
		// The next three Secrets hold the same user in different formats, so they give the same list of users.
		{
			methodYAML: `basic: {secret: file}`,
			want:       `"basic":{"digest":false,"realm":"Restricted","users":"users-USERS","namespace":"shop","issuer":"shop/file"}`,
		},
		{
			methodYAML: `basic: {secret: users}`,
			want:       `"basic":{"digest":false,"realm":"Restricted","users":"users-USERS","namespace":"shop","issuer":"shop/users"}`,
		},
		{
			methodYAML: `basic: {secret: map, realm: Staff}`,
			want:       `"basic":{"digest":false,"realm":"Staff","users":"users-USERS","namespace":"shop","issuer":"shop/map"}`,
		},
		{
			methodYAML: `hmac: {secret: hook, style: standard-webhooks}`,
			want: `"hmac":{"style":"standard-webhooks","maxAge":300,"issuer":"shop/hook",` +
				`"keys":["MDEyMzQ1Njc4OWFiY2RlZg==","MDEyMzQ1Njc4OWFiY2RlRg=="]}`,
		},
		{
			methodYAML: `external: {url: "http://id.test/check"}`,
			want: `"external":{"server":{"upstream":"id.test:80","tls":false,"host":"id.test","target":"/check","method":"GET",` +
				`"timeoutMs":10000,"headers":[],"copied":["X-Auth-Request-User"],"alwaysCookie":false,"keepalive":[128,1000,60000]},` +
				`"issuer":"id.test","claims":["sub"]}`,
		},
	} {
		methodYAML, want := c.methodYAML, c.want
		w := worldWithSecrets()
		got := w.Pushed(t, Kind(), "- "+methodYAML)
		usersHash := filter.Hash([]byte("ann\t{PLAIN}x\n")) // Each line of a list of users has a name, a tab and a password hash.
		for sharedName := range w.Shared {
			want = strings.NewReplacer("SHARED", sharedName, "USERS", usersHash).Replace(want)
		}
		filtertest.ExpectPushedJSON(t, got, `{"list":[{"policy":"shop/p","methods":[{`+want+`}]}]}`)
		if len(w.Problems) > 0 {
			t.Errorf("%s: %s", methodYAML, blocktest.FormatProblems(w.Problems))
		}
	}
}

func TestSigningSecretsKeepTheirBytes(t *testing.T) {
	const key = "0123456789abcdef"
	wide := strings.Join(strings.Split(key, ""), "\x00") + "\x00"
	for _, c := range []struct{ name, stored, want, warning string }{
		{name: "binary, with bytes that look like line breaks", stored: " \x01\r\n\x00\xfe\r" + key + "\n"},
		{name: "Latin-1", stored: "\xf6" + key + "\r\n", want: "\xf6" + key},
		{name: "UTF-16", stored: "\xff\xfe" + wide + "\r\x00\n\x00", want: key},
		{name: "UTF-16 without a mark", stored: wide, warning: "UTF-16 without a byte order mark"},
	} {
		w := &blocktest.World{Secrets: map[string]map[string]string{"hook": {"secret": c.stored}}}
		got := w.Pushed(t, Kind(), "- hmac: {secret: hook, style: github}")
		want := base64.StdEncoding.EncodeToString([]byte(cmp.Or(c.want, c.stored)))
		problems := blocktest.FormatProblems(w.Problems)
		if !strings.Contains(string(got), `"`+want+`"`) || !strings.Contains(problems, c.warning) || c.warning == "" && len(w.Problems) > 0 {
			t.Errorf("%s: got %s and the problems %q, want the key %s and %q", c.name, got, problems, want, c.warning)
		}
	}
}

func TestInvalidMethodsAreRejected(t *testing.T) {
	for methodYAML, want := range map[string]string{
		`{}`: "spec.authenticate[0]: the entry has no method; write one of ",
		`{apiKey: {secret: a}, basic: {secret: a}}`:            "the entry has apiKey and basic; write each as an entry",
		`apikey: {secret: a}`:                                  "apiKey", // The error suggests the right spelling.
		`apiKey: {from: X-Key}`:                                "secret", // This required field is missing.
		`apiKey: {secret: a, from: "X Key"}`:                   "[0].apiKey.from: ",
		`apiKey: {secret: a, from: api_key}`:                   `write "api-key"`,
		`apiKey: {secret: a, from: Cookie}`:                    "cannot hold a key",
		`apiKey: {secret: a, claims: {sub: root}}`:             "[0].apiKey.claims.sub: sub is always the consumer",
		`apiKey: {secret: a, claims: {plan: "a\nb"}}`:          "is not a value of a claim",
		`basic: {secret: a, realm: "a\r\nb"}`:                  "[0].basic.realm: ",
		`external: {url: id.test}`:                             "[0].external.url: the value is not a valid URL",
		`external: {url: "http://a", signIn: "a b"}`:           "[0].external.signIn: ",
		`external: {url: "http://a", timeout: 2m}`:             "[0].external.timeout: ",
		`external: {url: "http://a", claims: {sub: "X User"}}`: "[0].external.claims.sub: ",
		`external: {url: "http://a", ca: a}`:                   "[0].external.ca: the URL has no TLS",
		`hmac: {secret: a, style: gitlab}`:                     "[0].hmac.style: ",
		`hmac: {secret: a, style: github, maxAge: 1m}`:         "signs no time",
	} {
		blocktest.Refuses(t, Kind(), "- "+methodYAML, want)
	}
}

// One method with an unusable Secret or server makes the whole block fail closed, even if it stands between two valid methods.
func TestUnusableReferencesFailClosed(t *testing.T) {
	for methodYAML, want := range map[string]string{
		`apiKey: {secret: missing}`:                      "there is no Secret shop/missing",
		`basic: {secret: two}`:                           "is not a user with a supported hash",
		`basic: {secret: other}`:                         "is not a user with a supported hash",
		`hmac: {secret: other, style: stripe}`:           "the key secret is missing, empty or too long",
		`hmac: {secret: text, style: standard-webhooks}`: "the key secret is not base64",
		`external: {url: "http://refused.test"}`:         "no address that may be used",
	} {
		_, err := worldWithSecrets().Resolve(t, Kind(), "- apiKey: {secret: keys}\n- "+methodYAML+"\n- apiKey: {secret: keys}")
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", methodYAML, err, want)
		}
	}
}

// A policy that does not authenticate inherits the client's identity claims from the closest authenticating policy before it.
//
// Here a route references the policies in the order a b c d e f a c b g, and only b and d authenticate. So:
//   - a inherits nothing, and c inherits from b. If a policy does not authenticate, only its first mention counts.
//   - e and f inherit from d.
//   - g inherits from b, whose second mention is closer than d.
func TestClaimsAreInheritedDownwardsOnly(t *testing.T) {
	filterOfPolicy := func(policy string) Filter { return Filter{List: []Entry{{Origin: filter.Origin{Policy: policy}}}} }
	earlier := []model.Filter{filterOfPolicy("b")}
	merged := filterOfPolicy("d").MergeAfter(earlier).(Filter)
	env := worldWithSecrets().Env()
	env.Path = &claim.Path{
		Filters: &claim.Filters{Attached: &claim.Attached{Mentions: []string{"a", "b", "c", "d", "e", "f", "a", "c", "b", "g"}}},
	}
	fitted, err := merged.Fit(env)
	if err != nil {
		t.Fatal(err)
	}
	list := fitted.(Filter).List
	if got := list[0].Inheritors; !slices.Equal(got, []string{"c", "g"}) {
		t.Errorf("%q inherit from b, want c and g", got)
	}
	if got := list[1].Inheritors; !slices.Equal(got, []string{"e", "f"}) {
		t.Errorf("%q inherit from d, want e and f", got)
	}
	if merged.List[0].Inheritors != nil {
		t.Error("the filter that other routes share was changed")
	}
}
