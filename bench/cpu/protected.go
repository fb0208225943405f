package main

import (
	"context"
	"slices"
	"strings"
)

// protectedRow measures the usual internal application: the web site behind a login, with a rate limit and two response headers.
// Neither static nginx nor HAProxy has a login, so the base is headgate with the same site and no protection.
func protectedRow(id *identity) row {
	protection := sessionFeature()
	protection.annotations = set{"limit-rps": "1000000", "custom-headers": "headers"}

	loggedIn := webSite(id)
	cookie := sessionCookie("https")
	for i, r := range loggedIn.requests {
		loggedIn.requests[i].headers = withCookie(r.headers, cookie)
	}
	return row{
		key: "site_protected", what: "a web site with login, rate limit and headers / without", site: loggedIn, load: visitsAfterWarmUp(),
		base: packaged, budget: 1.25,
		candidate: func(ctx context.Context, a side) (worker, error) {
			a.site.feature = &protection
			return packaged(ctx, a)
		},
		differs: []string{"cookie", "x-frame-options", "referrer-policy"}, // the login removes its own cookie
	}
}

// withCookie returns a copy of the headers, with one more cookie in the Cookie header.
func withCookie(headers []string, cookie string) []string {
	headers = slices.Clone(headers)
	for i, line := range headers {
		if strings.HasPrefix(line, "Cookie: ") {
			headers[i] += "; " + cookie
		}
	}
	return headers
}
