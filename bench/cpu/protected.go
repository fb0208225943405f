package main

import "context"

// protectedRow returns the comparison for a typical internal application: a web site with a login, a rate limit and two extra response
// headers. Plain nginx and HAProxy have no such login, so the baseline is headgate with the same site and no protection.
func protectedRow(id *tlsIdentity) row {
	protection := sessionFeature()
	// The rate limit is too high to reject anything. The ConfigMap "headers" adds X-Frame-Options and Referrer-Policy.
	protection.annotations = stringMap{"limit-rps": "1000000", "custom-headers": "headers"}

	loggedIn := webSite(id)
	for user := range visitorCount {
		loggedIn.sessionCookies = append(loggedIn.sessionCookies, sessionCookie("https", user))
	}
	return row{
		key: "site_protected", title: "a web site with login, rate limit and headers / without", site: loggedIn,
		load: visitorLoadWithLongWarmUp(),
		base: startHeadgate, budget: 1.20,
		candidate: func(ctx context.Context, target side) (runningProxy, error) {
			target.site.feature = &protection
			return startHeadgate(ctx, target)
		},
		// The benchmark checks that both proxies send the same headers, except for these. The candidate adds the two response headers, and its
		// login removes the session cookie from the request.
		ignoredHeaders: []string{"cookie", "x-frame-options", "referrer-policy"},
	}
}
