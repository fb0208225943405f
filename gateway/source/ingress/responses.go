package ingress

import (
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// textBytes bounds the size of a step that holds the given printable texts.
func textBytes[T ~string](texts ...T) int {
	size := 192
	for _, t := range texts {
		size += 2*len(t) + 3
	}
	return size
}

func (in *parser) readRedirects() {
	redirects := &in.values.Redirects
	in.filters.RedirectWithPort = redirects.WithPort
	if step, ok := redirects.Step(); ok {
		in.filters.Add(step, textBytes(step.To))
	}
	in.Redirects = !in.isCanary && (in.annotated("permanent-redirect") || in.annotated("temporal-redirect") ||
		redirects.Rewritten != "" || in.filters.Rewrite.Origin != "")
	if step, ok := redirects.Root(); ok {
		in.Root = &claim.Path{
			Match: claim.Match{Value: "/", Exact: true}, Filters: &claim.Filters{}, Settings: in.settings,
			Backend: claim.Backend{Invalid: "a redirect has no backend"},
		}
		in.Root.Filters.Add(step, textBytes(step.To))
	}
}

func (in *parser) readCORS() {
	if in.values.CORS.Enabled {
		step := in.values.CORS.Step()
		in.filters.Add(step, textBytes(step.Origins...)+textBytes(step.Methods, step.Headers, step.Expose))
	}
}

func (in *parser) readHeaders() {
	h := &in.values.Headers
	request := model.RequestHeaders{Connection: h.Connection}
	if h.Prefix != "" && in.filters.Rewrite.Text != "" {
		request.Set = []model.Header{{Name: "X-Forwarded-Prefix", Value: string(h.Prefix)}}
	}
	if request.Set != nil || request.Connection != "" {
		in.filters.Add(request, textBytes(h.Prefix))
	}
	rewrite := model.ResponseRewrite{CookieDomain: h.CookieDomain, CookiePath: h.CookiePath}
	if h.Location.From != "" && h.Location.To != "" {
		rewrite.Location, rewrite.Relative = h.Location, in.values.Redirects.Relative
	}
	if rewrite != (model.ResponseRewrite{}) {
		in.filters.Add(rewrite, textBytes(h.CookieDomain.From, h.CookieDomain.To, h.CookiePath.From, h.CookiePath.To, h.Location.From, h.Location.To))
	}
	if h.Custom.Name != "" {
		in.filters.ResponseHeaders = h.Custom
		in.filters.Bytes += claim.MaxConfigMapBytes
	}
}

func (in *parser) readErrorPages() {
	if pages := in.values.ErrorPages; pages.Statuses != "" || pages.Service != "" {
		in.filters.ErrorPages = &pages
		in.filters.Bytes += textBytes(string(pages.Statuses), pages.Service, in.src.Namespace)
	}
}

// withoutRewrite returns a copy of the filters that leaves the path alone, and so sends no X-Forwarded-Prefix.
func withoutRewrite(f *claim.Filters) *claim.Filters {
	out := *f
	out.Rewrite, out.Steps = claim.Rewrite{}, slices.Clone(f.Steps)
	for i, step := range out.Steps {
		if headers, ok := step.(model.RequestHeaders); ok {
			out.Steps[i] = model.RequestHeaders{Connection: headers.Connection}
		}
	}
	return &out
}

// forCatchAll returns a copy of the filters that neither redirects nor rewrites, as in ingress-nginx.
func forCatchAll(f *claim.Filters) *claim.Filters {
	out := withoutRewrite(f)
	out.ToHTTPS = claim.RedirectNever
	out.Steps = slices.DeleteFunc(out.Steps, func(s model.Step) bool { return s.Kind() == model.Redirect{}.Kind() })
	return out
}
