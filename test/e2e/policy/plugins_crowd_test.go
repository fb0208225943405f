package policy_test

import (
	"headgate/test/kit/httpclient"
	"headgate/test/kit/product"
)

// The cases of crowd.test.yaml repeat a single request, so they cannot show what makes an address known.
func (s pluginSite) testCrowdPlugin() {
	s.writePlugin("crowd", product.Read(s.t, "../../../examples/plugins/crowd.lua"))
	s.routeWithPlugin("crowd", "name: crowd, config: {unknown: 0}")
	load := func(client, path, accept string) httpclient.Request {
		header := []string{"User-Agent: Mozilla/5.0 Firefox/140.0", "Accept: " + accept}
		return httpclient.Request{URL: "/crowd" + path, From: client, Header: header}
	}
	const crawler, visitor, reader, page = "127.3.0.1", "127.3.0.2", "127.3.0.3", "text/html"

	s.expectResponse(load(visitor, "/log?page=1", page), "429")
	s.expectResponse(load(visitor, "/log?page=1", page), "web")
	s.expectResponse(load(visitor, "/tree", page), "web")

	for _, path := range []string{"/log?page=1", "/log?page=2", "/tree"} {
		s.expectResponse(load(crawler, path, page), "429")
	}

	s.expectResponse(load(reader, "/style.css", "text/css,*/*;q=0.1"), "web")
	s.expectResponse(load(reader, "/tree", page), "web")
}
