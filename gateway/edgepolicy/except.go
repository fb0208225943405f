package edgepolicy

import (
	"net/netip"
	"path"
	"slices"
	"strings"
	"unicode"

	"headgate/gateway/annotations"
	"headgate/gateway/filter"
	"headgate/gateway/filter/clients"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// These limits are small, because a policy's exceptions are copied into every access check of every route that uses the policy.
const (
	maxExceptions    = 32
	maxPrefix        = 256
	maxExceptMethods = 16
)

// Exception is an entry of an EdgePolicy's spec.except. A request that matches all of its fields skips the policy's access checks.
type Exception struct {
	Host    string   `json:"host" doc:"A host name, or a wildcard such as *.example.com for all names below it."`
	Path    string   `json:"path" doc:"A path and all below it. /health covers /health/live, but not /healthy."`
	Methods []string `json:"methods" doc:"Methods such as GET."`
	Clients []string `json:"clients" doc:"Client IPs and networks, such as 10.0.0.0/8. Use it to let an office or a VPN in without a login."`
}

// readException validates an entry, converts it to the form that is sent to nginx, and appends it to p.Exceptions.
// Like the other functions in this file, it reports mistakes to block.
func (p *Policy) readException(b *filter.Block, e Exception) {
	e.Host = readHost(b, e.Host)
	if e.Path != "" {
		e.Path = readPrefix(b, ".path", e.Path)
	}
	b.AtMost(".methods", len(e.Methods), maxExceptMethods)
	for i, method := range e.Methods {
		b.At(".methods[%d]", i).Token("", method)
		e.Methods[i] = strings.ToUpper(method)
	}
	switch {
	case b.Invalid: // A mistake has already been reported.
	case e.Methods != nil && len(e.Methods) == 0:
		b.Refuse(".methods", "the list is empty; write methods such as [GET], or remove the field")
	case e.Host == "" && e.Path == "" && e.Methods == nil && e.Clients == nil:
		b.Refuse("", `the entry would let every request through; write a host, methods, clients, or a path other than "/", `+
			"which covers all paths")
	}
	pushed := filter.Exception{Host: e.Host, Path: e.Path, Methods: e.Methods}
	if networks := readExemptClients(b, e.Clients); networks != nil {
		// An nginx worker of release 0.3 ignores From, and would exempt all clients. So the real methods go into From, and the outer list
		// gets a method that no request has.
		pushed.Methods = []string{filter.NoMethod}
		pushed.From = &filter.ExemptClients{Addresses: networks.ID.Name(), Summary: clients.Summary(e.Clients), Methods: e.Methods}
		p.ExemptNetworks = append(p.ExemptNetworks, networks)
	}
	p.Exceptions = append(p.Exceptions, pushed)
}

// readExemptClients parses the field clients. It returns nil if the field is absent or the block is invalid.
func readExemptClients(b *filter.Block, entries []string) *model.Clients {
	if entries == nil {
		return nil
	}
	if len(entries) == 0 {
		b.Refuse(".clients", "the list is empty; write networks such as [10.0.0.0/8], or remove the entry")
	}
	b.AtMost(".clients", len(entries), annotations.MaxNetworks)
	var prefixes []netip.Prefix
	for i, entry := range entries {
		prefix, err := annotations.ParseNetwork(entry)
		if err != nil {
			b.At(".clients[%d]", i).Refuse("", "%s is not an IP address or a network; write one such as 192.0.2.7 or 10.0.0.0/8",
				problem.Quote(entry))
		}
		prefixes = append(prefixes, prefix)
	}
	if b.Invalid {
		return nil
	}
	networks := model.NewClients(prefixes, nil)
	if networks == nil {
		b.Refuse(".clients", "the networks contain every IP address; write only those that you trust, or remove the field")
	}
	return networks
}

func readHost(b *filter.Block, text string) string {
	name, err := model.ParseHostName(strings.ToLower(text))
	if err != nil {
		b.Refuse(".host", `%s is not a host name; write one such as "shop.example.com" or "*.example.com", without a port`, problem.Quote(text))
	}
	return string(name)
}

// readPrefix validates a path prefix and removes its trailing slash, so "/" becomes "".
func readPrefix(b *filter.Block, field, text string) string {
	b.AtMost(field, len(text), maxPrefix)
	clean := strings.TrimSuffix(text, "/")
	if !strings.HasPrefix(text, "/") || clean == "/" || clean != "" && path.Clean(clean) != clean ||
		strings.ContainsAny(clean, `*?#%;\`) || strings.ContainsFunc(clean, unicode.IsControl) {
		b.Refuse(field, `%s is not a plain path; write one such as "/healthz", without wildcards, escapes or a query: it covers all paths below it`, problem.Quote(text))
	}
	return clean
}

// rejectEmptyExceptionFields rejects an empty host or path, and a null clients, in the raw JSON of spec.except. A template produces
// such values from an unset variable. Treating them as absent would exempt more requests than the author intended.
func refuseEmptyTexts(b *filter.Block, written any) {
	entries, _ := written.([]any)
	for i, entry := range entries {
		fields, _ := entry.(map[string]any)
		if value, written := fields["clients"]; written && value == nil {
			b.At(".except[%d]", i).Refuse(".clients", "the field has no value; write networks such as [10.0.0.0/8], or remove the entry")
		}
		for _, name := range []string{"host", "path"} {
			if fields[name] == "" {
				b.At(".except[%d]", i).Refuse("."+name, "the text is empty; write a %s, or remove the field to let the entry cover every %[1]s", name)
			}
		}
	}
}

// Exempts reports whether an exception covers the path regardless of the client IP. It ignores restrictions to a host or a method.
func (p *Policy) Exempts(target string) bool {
	return slices.ContainsFunc(p.Exceptions, func(e filter.Exception) bool {
		return e.From == nil && strings.HasPrefix(target+"/", e.Path+"/")
	})
}
