package ingress

import (
	"cmp"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/filter/headers"
	"headgate/gateway/filter/redirect"
	"headgate/gateway/model"
)

// readFilters reads all that the paths share.
func (in *parser) readFilters() {
	r := in.reader
	v := &in.values
	in.readAnnotations(r.annotations)
	in.translateSnippets()
	settings := v.Settings // a copy, so that the claim does not keep the parser alive
	in.settings = &settings
	in.filters = &claim.Filters{KeepTrailingSlash: v.PreserveTrailingSlash, RedirectWithPort: v.RedirectWithPort, Rewrite: v.RewriteTarget}
	switch {
	case v.ForceSSLRedirect:
		in.filters.ToHTTPS = claim.RedirectAlways
	case *cmp.Or(v.SSLRedirect, &r.SSLRedirect):
		in.filters.ToHTTPS = claim.RedirectWithTLS
	}
	in.Listener.Passthrough = v.Passthrough
	in.Listener.Ciphers = v.Ciphers
	in.forFilters().Read(all.Kinds())
	in.addSnippets()
	in.Rest = in.filters
}

func (in *parser) forFilters() *filter.Ingress {
	return &filter.Ingress{
		Claim: in.Claim, Values: &in.values, Filters: in.filters, Settings: in.settings, IngressOptions: &in.reader.options,
		Written: func(name string) (string, bool) {
			value, set := in.src.Annotations[in.reader.annotations.Prefix()+name]
			return value, set
		},
	}
}

// withoutRewrite returns a copy of the filters that leaves the path alone, and so sends no X-Forwarded-Prefix.
func withoutRewrite(f *claim.Filters) *claim.Filters {
	out := *f
	out.Rewrite = claim.Rewrite{}
	out.List = slices.Clone(f.List)
	for i, one := range out.List {
		if request, ok := one.(headers.Request); ok {
			out.List[i] = headers.Request{Connection: request.Connection}
		}
	}
	return &out
}

// forCatchAll returns a copy of the filters that neither redirects nor rewrites, as in ingress-nginx.
func forCatchAll(f *claim.Filters) *claim.Filters {
	out := withoutRewrite(f)
	out.ToHTTPS = claim.RedirectNever
	out.List = slices.DeleteFunc(out.List, func(s model.Filter) bool { return s.Kind() == redirect.Filter{}.Kind() })
	return out
}
