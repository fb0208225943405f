package ingress

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/filter/headers"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
)

// readFilters translates the annotations of an Ingress into the filters and proxy settings that all its paths share. A filter is one
// step in handling a request, such as CORS or authentication.
//
// The Ingress is in.src, and in.reader has the gateway's configuration. The results go into in.filters, in.settings and the
// embedded Claim, which describes the hosts and paths that the Ingress asks the gateway to serve.
func (in *parser) readFilters() {
	in.readAnnotations(in.reader.annotations) // parses the annotations into in.values
	// Snippets are annotations with raw nginx directives. A directive that has an equivalent annotation is merged into in.values.
	in.translateSnippets()
	values := &in.values
	settings := values.Settings // Copy the settings, because a pointer into in.values would keep the whole parser in memory.
	in.settings = &settings
	in.filters = &claim.Filters{
		KeepTrailingSlash: values.PreserveTrailingSlash, RedirectWithPort: values.RedirectWithPort, Rewrite: values.RewriteTarget,
	}
	sslRedirect := in.reader.SSLRedirect // the configured default
	if values.SSLRedirect != nil {
		sslRedirect = *values.SSLRedirect
	}
	switch {
	case values.ForceSSLRedirect:
		in.filters.ToHTTPS = claim.RedirectAlways
	case sslRedirect:
		in.filters.ToHTTPS = claim.RedirectWithTLS // only for hosts that have TLS
	}
	in.IngressTLS.Passthrough = values.Passthrough
	in.IngressTLS.Ciphers = values.Ciphers
	// Let each kind of filter, such as CORS or authentication, read its own annotations. The package all lists these kinds.
	in.filterInput().Read(all.Kinds())
	in.addSnippets()                 // adds a filter for the remaining snippet directives, such as "return 403"
	in.UnmatchedFilters = in.filters // the filters for requests that match none of the paths
}

// filterInput returns the view of the Ingress that the filter packages read from and add to.
func (in *parser) filterInput() *filter.Ingress {
	return &filter.Ingress{
		Claim: in.Claim, Values: &in.values, Filters: in.filters, Settings: in.settings, IngressOptions: &in.reader.options,
		RawAnnotation: func(name string) (string, bool) {
			value, set := in.src.Annotations[in.reader.annotations.Prefix()+name]
			return value, set
		},
	}
}

// withoutRewrite returns a copy of the filters that does not rewrite the path, and therefore sends no X-Forwarded-Prefix.
func withoutRewrite(f *claim.Filters) *claim.Filters {
	out := *f
	out.Rewrite = claim.Rewrite{}
	out.List = slices.Clone(f.List)
	for i, entry := range out.List {
		// headers.Request is the filter that sets X-Forwarded-Prefix. It also sets the Connection header, which must stay.
		if request, ok := entry.(headers.Request); ok {
			out.List[i] = headers.Request{Connection: request.Connection}
		}
	}
	return &out
}

// forCatchAll returns the filters for an Ingress that has only a default backend. As in ingress-nginx, they neither redirect nor rewrite.
func forCatchAll(f *claim.Filters) *claim.Filters {
	out := withoutRewrite(f)
	out.ToHTTPS = claim.RedirectNever
	out.List = slices.DeleteFunc(out.List, func(entry model.Filter) bool { return entry.Kind() == redirect.Filter{}.Kind() })
	return out
}
