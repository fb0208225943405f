package main

import "strings"

// shortValue returns a template for a short string that is unique per request. The client replaces serial with the request's number.
func shortValue() string { return "/files/" + serial }

// longValue is like shortValue, but gives 200 bytes. LuaJIT hashes only a few bytes of a long string. The number is placed outside of
// those bytes, so that all values collide in LuaJIT's string table, which is the worst case.
func longValue() string {
	padding := strings.Repeat("/files", 25)
	return padding + serial + padding[:34]
}

// longStringRows returns comparisons of headgate with static nginx in which each request has a unique path, header or cookie.
// Each case runs with short and with long values. The long variant's CPU ratio may be at most 0.05 above that of its short "twin".
func longRows() (rows []row) {
	for _, c := range []struct {
		key, what string
		site      func(value string) site
	}{
		{"path", "paths, on a prefix", func(v string) site { return asking(nil, []route{{"/files", prefix, 1}}, request{path: v}) }},
		{"exact", "paths, half of them an exact path", func(v string) site {
			known := numbered(v, 0)
			return asking(nil, []route{{known, exact, 1}}, request{path: known}, request{path: v})
		}},
		{"regex", "paths, on a regex", func(v string) site {
			return asking(&feature{annotations: set{"use-regex": "true"}}, []route{{"/files/[a-z/]*[0-9]+", regex, 1}}, request{path: v})
		}},
		{"header", "headers", func(v string) site { return sending(nil, "Authorization: Bearer "+v) }},
		{"cookie", "cookies", func(v string) site { return sending(nil, "Cookie: session="+v) }},
		{"canary_header", "headers that a canary reads", func(v string) site {
			return sending(canaryBy("header", "X-Variant", "$http_x_variant"), "X-Variant: "+v)
		}},
		{"canary_cookie", "cookies that a canary reads", func(v string) site {
			return sending(canaryBy("cookie", "variant", "$cookie_variant"), "Cookie: variant="+v)
		}},
		{"affinity", "cookies that affinity reads", func(v string) site {
			s := sending(affinity(v), "Cookie: route="+v)
			s.peers = 2
			return s
		}},
	} {
		short := row{
			key: "short_" + c.key, what: "short " + c.what, site: c.site(shortValue()),
			base: static, candidate: packaged, load: keptConnections(), quick: c.key == "path",
		}
		long := short
		long.key = "long_" + c.key
		long.what = "long " + c.what
		long.site = c.site(longValue())
		long.twin = short.key
		long.budget = 0.05
		rows = append(rows, short, long)
	}
	return rows
}

func asking(f *feature, routes []route, requests ...request) site {
	return site{hosts: 1, upstreams: 2, peers: 1, feature: f, routes: routes, requests: requests}
}

func sending(f *feature, headers ...string) site {
	return asking(f, nil, request{path: "/", headers: headers})
}

// canaryBy returns a canary that is selected by a "header" or a "cookie". nginxVariable reads the same value in static nginx.
func canaryBy(kind, name, variable string) *feature {
	return &feature{
		annotations: set{"canary": "true", "canary-by-" + kind: name}, canary: true,
		nginx: directives{http: "map " + variable + " $chosen { always s1; default s0; }", upstreamName: "$chosen"},
	}
}

// cookieAffinity returns the session affinity feature. headgate accepts a short cookie, but replaces a long cookie with a new value.
// The directives make static nginx do the same.
func affinity(cookie string) *feature {
	f := &feature{annotations: set{"affinity": "cookie", "session-cookie-name": "route"}, nginx: directives{upstream: "hash $cookie_route consistent;"}}
	if cookie == longValue() {
		f.nginx = directives{upstream: "hash $kept_request_id consistent;", location: `add_header Set-Cookie "route=$kept_request_id; Path=/; HttpOnly";`}
	}
	return f
}
