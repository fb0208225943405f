package snippet

import (
	"slices"
	"strings"
	"testing"
	"unicode"
)

func translate(in Ingress) *Result { return new(Translator).Translate(in) }

// outcome classifies a translation with one word:
//   - "whole": the whole snippet is translated.
//   - "reported": some directives are reported and left out, and the paths are served.
//   - "closed": the paths fail closed, and respond with 503.
func outcome(findings []Finding) string {
	switch {
	case slices.ContainsFunc(findings, func(f Finding) bool { return f.FailsClosed }):
		return "closed"
	case slices.ContainsFunc(findings, func(f Finding) bool { return !f.IsWarning }):
		return "reported"
	}
	return "whole"
}

// outcomesBySnippet maps a configuration-snippet to two expected outcomes: with snippets enabled, and with snippets turned off.
//
// The paths must fail closed if leaving out a directive could remove an access restriction.
var outcomesBySnippet = map[string]string{
	// These directives restrict nothing.
	"add_header X-Frame-Options deny always;":           "whole reported",
	"if ($scheme = http) { return 301 https://$host; }": "whole reported",
	"if ($cors) { return 204; } set $cors 1;":           "whole reported",
	// These directives restrict access. Removing a request header counts too, because the backend may trust that header.
	"deny all;":                                  "whole closed",
	"location /a { internal; }":                  "whole closed",
	"limit_except GET { deny all; }":             "whole closed",
	"more_clear_input_headers X-User;":           "whole closed",
	`if ($cookie_a = "") { return 302 /login; }`: "whole closed",
	// The second directive is unsupported, but cannot affect access. It is left out, and the restriction applies.
	"deny all; proxy_cache pages;":                "reported closed",
	"deny all; charset utf-8;":                    "reported closed",
	"deny all; large_client_header_buffers 4 8k;": "reported closed",
	"deny all; fastcgi_buffers 64 4k;":            "reported closed",
	// The first line lacks its semicolon, so the second line is read as further arguments.
	"deny all; charset utf-8\nsatisfy all;":      "closed closed",
	"charset utf-8\nif ($arg_a) { return 403; }": "closed closed",
	// A restriction that cannot be translated, because only the gateway controls the header Upgrade.
	"more_clear_input_headers Upgrade;": "closed closed",
	// The second directive is unsupported, and may affect access.
	"deny all; underscores_in_headers on;": "closed closed",
	// try_files is supported only inside a location, and with an error status.
	"deny all; try_files $uri =404;":              "closed closed",
	"deny all; location /a { try_files a =404; }": "whole closed",
	"deny all; location /a { try_files a =200; }": "closed closed",
	"deny all; location /a { try_files a /b; }":   "closed closed",
	// Unsupported directives, without a restriction. acme_shield stands for a directive of an unknown module.
	"acme_shield on;":                 "reported reported",
	"auth_request off;":               "reported reported",
	"set $proxy_upstream_name other;": "reported reported",
	"log_by_lua_block { count() }":    "reported reported",
	// Beside a restriction, an unknown directive might be a part of that restriction.
	"deny all; acme_shield on;": "closed closed",
	// Restrictions with a mistake. \u00a0 is a non-breaking space.
	"deny example.test;": "closed closed",
	"Deny all;":          "closed closed",
	"\u00a0deny all;":    "closed closed",
	"return forbidden;":  "closed closed",
	// A semicolon is missing, so a restriction may be hidden.
	"more_set_headers 'A: b'\ndeny all;":   "closed closed",
	"proxy_cache pages\nreturn 403;":       "closed closed",
	"gzip on\nif ($arg_a) { return 403; }": "closed closed",
	"add_header A b":                       "closed closed",
	// These snippets may restrict access, and use something that is unsupported or undefined.
	"if (-f /maintenance) { return 503; }":         "closed closed",
	"if ($country != de) { rewrite ^ /sorry; }":    "closed closed",
	"include more.conf;":                           "closed closed",
	"auth_request /check;":                         "closed closed",
	"limit_req zone=unknown;":                      "closed closed",
	"proxy_ssl_verify on;":                         "closed closed",
	"rewrite_by_lua_block { check() }":             "closed closed",
	"header_filter_by_lua_block { ngx.exit(403) }": "closed closed",
	"location /a { satisfy all; deny 192.0.2.1; }": "closed closed",

	// The restriction depends on a map that cannot be translated: two maps form a cycle, or the map includes a file.
	"map $a $b { default 1; } map $b $a { default 1; } if ($a) { return 403; }": "closed closed",
	"map $host $a { include bad.map; } if ($a) { return 403; }":                 "closed closed",

	// An invalid restriction must close the paths even after the limit on the number of findings is reached.
	strings.Repeat("proxy_cache a;", 2*maxFindings) + "deny nobody;": "closed closed",

	// Lua is normally not translated. This idiom, which passes on a part of a split session cookie, is an exception.
	`access_by_lua_block { if ngx.var.a_1 ~= "" then ngx.header["Set-Cookie"] = "a_1=" .. ngx.var.a_1 .. ngx.var.auth_cookie:match("(; ` +
		`.*)") end }`: "whole reported",
}

func TestRestrictionsFailClosed(t *testing.T) {
	for text, want := range outcomesBySnippet {
		enabled := translate(Ingress{Configuration: text})
		disabled := translate(Ingress{Configuration: text, SnippetsDisabled: true})
		if got := outcome(enabled.Findings) + " " + outcome(disabled.Findings); got != want {
			t.Errorf("%q: got %s, want %s: %v", text, got, want, enabled.Findings)
		}
		if disabled.Rules.Summary != nil {
			t.Errorf("%q: got the rules %v, want none while snippets are turned off", text, disabled.Rules.Summary)
		}
	}
}

// A client can set any request header. If a snippet decides about access by a header that looks trustworthy, it gets a warning.
func TestBansOnForgeableHeadersAreReported(t *testing.T) {
	for text, want := range map[string]string{
		`if ($http_cf_connecting_ip != "") { return 403; }`:                           "Cf-Connecting-Ip",
		`set $a $http_x_auth_request_role; if ($a != admin) { return 403; }`:          "X-Auth-Request-Role",
		`map $http_remote_user $a { default 0; eve 1; } if ($a) { return 403; }`:      "Remote-User",
		`limit_req_zone $http_true_client_ip zone=a:1m rate=1r/s; limit_req zone=a;`:  "True-Client-Ip",
		`if ($http_x_forwarded_host = admin.test) { return 403; }`:                    "X-Forwarded-Host",
		`if ($http_x_forwarded_proto = http) { return 403; }`:                         "",
		`proxy_set_header X-User $http_remote_user; if ($http_x_ban) { return 403; }`: "",
		`if ($http_remote_user) { expires off; }`:                                     "",
	} {
		found := translate(Ingress{Configuration: text}).Findings
		switch {
		case want == "":
			if len(found) > 0 {
				t.Errorf("%s: got %v, want no warning", text, found)
			}
		case len(found) != 1 || !found[0].IsWarning:
			t.Errorf("%s: got %v, want exactly one warning", text, found)
		case !strings.Contains(found[0].Message, want+", which clients can forge"):
			t.Errorf("%s: got %v, want a warning about %q", text, found, want)
		}
	}
}

func TestModSecurity(t *testing.T) {
	const denyingRule = "SecRule ARGS \"@rx a\" \\\n  \"id:1,\\\n  deny\"" // one rule that denies requests, continued over three lines
	// As above, the outcomes are with snippets enabled and turned off.
	for text, want := range map[string]string{
		// Ignoring "SecRuleEngine On" would lose protection.
		"SecRuleEngine On\n# why\nSecRuleRemoveById 1 2-3": "whole closed",
		"SecRuleEngine Off": "whole reported",
		// These are not translated, but could not have blocked a request.
		"SecAuditLog /dev/stdout":                      "reported reported",
		"SecRule A a \"id:1,pass,chain\"\nSecRule B b": "reported reported",
		"SecRuleEngine DetectionOnly\n" + denyingRule:  "reported reported",
		// These are not translated, and might have blocked requests. The last one lacks a line break.
		denyingRule:                           "closed closed",
		"SecRule ARGS a id:1":                 "closed closed",
		"Include /own/rules.conf":             "closed closed",
		"SecAuditEngine Off SecRuleEngine On": "closed closed",
	} {
		enabled := translate(Ingress{ModSecurity: text, ModSecurityEnabled: true})
		disabled := translate(Ingress{ModSecurity: text, ModSecurityEnabled: true, SnippetsDisabled: true})
		if got := outcome(enabled.Findings) + " " + outcome(disabled.Findings); got != want {
			t.Errorf("%q: got %s, want %s: %v", text, got, want, enabled.Findings)
		}
		if disabled.ModSecurityEngine != "" {
			t.Errorf("%q: SecRuleEngine is %q, want it unset while snippets are turned off", text, disabled.ModSecurityEngine)
		}
	}
}

// At the level "no effect", a directive must be ignored silently. At the level "reported", it must cause one finding, which names the
// directive and repeats its documented difference from nginx.
func TestUntranslatedDirectives(t *testing.T) {
	for _, d := range Directives() {
		name := strings.ReplaceAll(d.Name, "*", "x") // turn a wildcard into a concrete name
		found := translate(Ingress{Server: name + " value;"}).Findings
		if d.Support == "no effect" && found != nil {
			t.Errorf("%s: got %v, want no finding", name, found)
		}
		if d.Support != "reported" {
			continue
		}
		difference := d.Difference[1 : len(d.Difference)-1] // without the capital letter and the full stop
		if len(found) != 1 || !strings.Contains(found[0].Message, name) || !strings.Contains(found[0].Message, difference) {
			t.Errorf("%s: got %v, want one finding with the name and %q", name, found, difference)
		}
	}
}

func TestGlobal(t *testing.T) {
	// Each case has two outcomes. The first is what Check tells the administrator. The second is for an Ingress without snippets of its own,
	// which only gets the findings that make its paths fail closed.
	for g, want := range map[Global]string{
		{HTTP: "map $host $a { default 1; }", Server: "if ($a) { return 403; }"}: "whole whole",
		{HTTP: "server { listen 8000; deny all; }"}:                              "reported whole",
		{Server: "deny 192.0.2.1; proxy_cache pages;"}:                           "reported whole",
		{Location: "access_by_lua_block { check() }"}:                            "closed closed",
	} {
		if got := outcome(g.Check()) + " " + outcome(NewTranslator(g).Translate(Ingress{}).Findings); got != want {
			t.Errorf("%+v: for the administrator and for an Ingress %s, want %s", g, got, want)
		}
	}
}

// A "typed" annotation does the job of a common snippet without nginx syntax. While snippets are turned off, the annotation
// response-headers may set only the headers that the administrator allows.
func TestTypedResponseHeadersNeedPermissionWithoutSnippets(t *testing.T) {
	for value, want := range map[string]string{"x-a: 1": "whole", "X-B: 1": "reported"} {
		r := translate(Ingress{
			SnippetsDisabled: true, AllowedHeaders: []string{"X-A"}, Annotations: map[string]string{TypedPrefix + "response-headers": value},
		})
		if outcome(r.Findings) != want {
			t.Errorf("%s: %v", value, r.Findings)
		}
	}
}

// FuzzTranslate checks that no input causes a panic, produces an unprintable message, or cancels a "deny all" that precedes it.
func FuzzTranslate(f *testing.F) {
	for text := range outcomesBySnippet {
		f.Add(text)
	}
	for name, k := range kindsByName() {
		f.Add(name + " " + k.usage + ";")
	}
	for _, a := range Typed() {
		f.Add(a.Example)
	}
	f.Fuzz(func(t *testing.T, text string) {
		r := translate(Ingress{Configuration: "deny all;" + text})
		if outcome(r.Findings) != "closed" {
			// If the paths are served, then their first access rule must still be the "deny all".
			deniesFirst := r.Rules.RestrictsAccess && r.Rules.Program.Paths.Access[0].Value == "deny"
			if !deniesFirst {
				t.Errorf("%q opens the paths", text)
			}
		}
		// Use the text for every snippet and every typed annotation. No summary line or message may be too long, or contain control characters.
		in := Ingress{Server: text, Configuration: text, ModSecurity: text, Annotations: map[string]string{}}
		for _, a := range Typed() {
			in.Annotations[TypedPrefix+a.Name] = text
		}
		r = translate(in)
		messages := r.Rules.Summary
		for _, finding := range r.Findings {
			messages = append(messages, finding.Message)
		}
		const maxMessageBytes = 1500
		for _, line := range messages {
			if len(line) > maxMessageBytes || strings.ContainsFunc(line, unicode.IsControl) {
				t.Errorf("%q gives %q", text, line)
			}
		}
	})
}

func TestTheWarningStatesTheBodyLimitsOfModSecurity(t *testing.T) {
	for _, text := range []string{"SecRequestBodyLimit 104857600", "SecRequestBodyNoFilesLimit 5242880"} {
		found := translate(Ingress{ModSecurity: text, ModSecurityEnabled: true}).Findings
		if len(found) != 1 || !strings.Contains(found[0].Message, "over 12.5 MiB, or over 128 KiB") {
			t.Errorf("%s: got %v, want one finding with the fixed limits", text, found)
		}
	}
}
