package main

import "strings"

// The two values of the rows about long strings. LuaJIT hashes only some bytes of a long string, so strings that differ elsewhere
// collide. The long value has 200 bytes and differs in such a place.
func shortValue() string { return "/files/" + serial }

func longValue() string {
	padding := strings.Repeat("/files", 25)
	return padding + serial + padding[:34]
}

// longRows put a value that is new in each request into a path, a header or a cookie. Each has a twin with a short value.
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
		long.key, long.what, long.site, long.twin, long.budget = "long_"+c.key, "long "+c.what, c.site(longValue()), short.key, 0.05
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

func canaryBy(kind, name, variable string) *feature {
	return &feature{
		annotations: set{"canary": "true", "canary-by-" + kind: name}, canary: true,
		nginx: directives{http: "map " + variable + " $chosen { always s1; default s0; }", upstreamName: "$chosen"},
	}
}

// affinity takes a short cookie as it is, and replaces a long one with a new one.
func affinity(cookie string) *feature {
	f := &feature{annotations: set{"affinity": "cookie", "session-cookie-name": "route"}, nginx: directives{upstream: "hash $cookie_route consistent;"}}
	if cookie == longValue() {
		f.nginx = directives{upstream: "hash $kept_request_id consistent;", location: `add_header Set-Cookie "route=$kept_request_id; Path=/; HttpOnly";`}
	}
	return f
}
