package oidc_test

import (
	"strings"
	"testing"

	"headgate/gateway/filter/authenticate"
	"headgate/gateway/filter/authenticate/oidc"
	"headgate/gateway/filter/blocktest"
)

const longSecret = "0123456789abcdef0123456789abcdef"

// block returns the YAML of an authenticate block with one valid oidc method and the given extra fields.
func block(fields string) string {
	return `[{oidc: {issuer: "https://id.test", secret: sso, ` + fields + `}}]`
}

// resolve resolves such a block with the given contents of the Secret. It returns the settings, or nil and the problems.
func resolve(t *testing.T, fields string, secret map[string]string) (*oidc.Conf, string) {
	t.Helper()
	w := &blocktest.World{Secrets: map[string]map[string]string{"sso": secret}}
	filters, err := w.Resolve(t, authenticate.Kind(), block(fields))
	if err != nil {
		return nil, blocktest.Texts(w.Problems)
	}
	return filters[0].(authenticate.Filter).List[0].Methods[0].OIDC, ""
}

func TestRefusals(t *testing.T) {
	for text, want := range map[string]string{
		`[{oidc: {issuer: "http://id.test", secret: sso}}]`:     "[0].oidc.issuer",
		`[{oidc: {issuer: "https://id.test"}}]`:                 "secret",
		block(`scopes: ["email profile"]`):                      `scopes[0]: "email profile" is not a valid scope`,
		block(`provider: github`):                               "is not known; write one of generic,",
		block(`parameters: {state: a}`):                         "parameters.state: the login depends on this parameter",
		block(`parameters: {"a&b": c}`):                         "is not a valid name",
		block(`parameters: {prompt: none}`):                     "would never show its login page",
		block(`recheckAfter: 1h, recheckDeadline: 5m`):          "recheckDeadline: it is shorter than recheckAfter",
		block(`logoutURL: /bye`):                                "logoutURL",
		block(`offlineAccess: false, scopes: [offline_access]`): "remove one of the two",
		block(`lifetime: 1s`):                                   "is out of range",
		block(`afterLogout: /bye`):                              "afterLogout: \"/bye\" is not a valid URL",
		block(`afterLogout: "javascript://a.test/"`):            "afterLogout",
		block(`afterLogout: "https://a.test/#\r\nA: b"`):        "afterLogout",
	} {
		blocktest.Refuses(t, authenticate.Kind(), text, want)
	}
}

func TestSettings(t *testing.T) {
	secret := map[string]string{"clientID": "edge\n", "clientSecret": longSecret + "\n"}
	c, _ := resolve(t, "", secret)
	if c.ClientID != "edge" || c.ClientSecret != longSecret || c.Scopes != "openid email profile" || c.LifetimeSeconds != 12*3600 {
		t.Errorf("the defaults are %+v", c)
	}
	if c, _ := resolve(t, "scopes: [groups, openid, groups], lifetime: 7d", secret); c.Scopes != "openid groups" || c.LifetimeSeconds != 7*86400 {
		t.Errorf("%+v", c)
	}
}

// Without a cookieKey, cookies are encrypted with a key derived from clientSecret, so rotating that secret ends all sessions.
// With a cookieKey, clientSecret has no influence.
func TestOnlyTheCookieKeyKeepsSessionsOverANewClientSecret(t *testing.T) {
	key := func(clientSecret, cookieKey string) string {
		c, why := resolve(t, "", map[string]string{"clientID": "edge", "clientSecret": clientSecret, "cookieKey": cookieKey})
		if c == nil {
			t.Fatal(why)
		}
		return string(c.Key)
	}
	if key(longSecret, "") == key(longSecret+"2", "") || key("short", longSecret) != key("", longSecret) {
		t.Error("the key depends on the wrong entry")
	}
}

// Each invalid Secret must be rejected with the given message, which must not reveal the secret value.
func TestBadSecretsClose(t *testing.T) {
	for want, secret := range map[string]map[string]string{
		"has no key clientID":     {"client-id": "edge", "clientSecret": longSecret},
		"has no key clientSecret": {"clientID": "edge"},
		"add a random cookieKey":  {"clientID": "edge", "clientSecret": longSecret[1:]},
		"cookieKey of fewer than": {"clientID": "edge", "clientSecret": longSecret, "cookieKey": longSecret[1:]},
		"is not one line":         {"clientID": "edge", "clientSecret": longSecret + "\r\nA: b"},
	} {
		if c, why := resolve(t, "", secret); c != nil || !strings.Contains(why, want) || strings.Contains(why, longSecret[1:]) {
			t.Errorf("%q, want %q", why, want)
		}
	}
}
