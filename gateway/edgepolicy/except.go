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
	maxPrefixLength  = 256
	maxExceptMethods = 16
)

// Exception is an entry of an EdgePolicy's spec.except. A request that matches all of its fields skips the policy's access checks.
type Exception struct {
	Host    string   `json:"host" doc:"A hostname, or a wildcard such as *.example.com for all names below it."`
	Path    string   `json:"path" doc:"A path and all below it. /health covers /health/live, but not /healthy."`
	Methods []string `json:"methods" doc:"Methods such as GET."`
	Clients []string `json:"clients" syntax:"network" doc:"Client IPs and networks, such as 10.0.0.0/8. Use it to let an office or a VPN in without a login."`
}

func (p *Policy) readException(block *filter.Block, e Exception) {
	e.Host = readHost(block, e.Host)
	if e.Path != "" {
		e.Path = readPrefix(block, ".path", e.Path)
	}
	block.CheckMaxLength(".methods", len(e.Methods), maxExceptMethods)
	for i, method := range e.Methods {
		block.At(".methods[%d]", i).CheckToken("", method)
		e.Methods[i] = strings.ToUpper(method)
	}
	matchesEveryURL := e.Host == "" && e.Path == "" // readPrefix has turned the path "/" into "".
	switch {
	case block.Invalid:
	case e.Methods != nil && len(e.Methods) == 0:
		block.Refuse(".methods", "the list is empty; write methods such as [GET], or remove the field")
	case matchesEveryURL && e.Methods == nil && e.Clients == nil:
		block.Refuse("", `the entry would let every request through; write a host, methods, clients, or a path other than "/", `+
			"which covers all paths")
	}
	converted := filter.Exception{Host: e.Host, Path: e.Path, Methods: e.Methods}
	if networks := readExemptClients(block, e.Clients); networks != nil {
		// The field From limits the exception to some client IPs. The networks themselves are pushed to nginx as a separate object, and
		// From.Addresses is the name of that object.
		converted.From = &filter.ExemptClients{Addresses: networks.ID.Name(), Summary: clients.Summary(e.Clients), Methods: e.Methods}
		converted.Methods = []string{filter.NoMethod}
		p.ExemptNetworks = append(p.ExemptNetworks, networks)
	}
	p.Exceptions = append(p.Exceptions, converted)
}

func readExemptClients(block *filter.Block, entries []string) *model.IPAllowList {
	if entries == nil {
		return nil
	}
	if len(entries) == 0 {
		block.Refuse(".clients", "the list is empty; write networks such as [10.0.0.0/8], or remove the entry")
	}
	block.CheckMaxLength(".clients", len(entries), annotations.MaxNetworks)
	var prefixes []netip.Prefix
	for i, entry := range entries {
		prefix, err := annotations.ParseNetwork(entry)
		if err != nil {
			block.At(".clients[%d]", i).Refuse("", "%s is not an IP address or a network; write one such as 192.0.2.7 or 10.0.0.0/8",
				problem.Quote(entry))
		}
		prefixes = append(prefixes, prefix)
	}
	if block.Invalid {
		return nil
	}
	networks := model.NewIPAllowList(prefixes, nil)
	// The result is nil if the prefixes cover every address, as 0.0.0.0/0 and ::/0 together do.
	if networks == nil {
		block.Refuse(".clients", "the networks contain every IP address; write only those that you trust, or remove the field")
	}
	return networks
}

func readHost(block *filter.Block, text string) string {
	name, err := model.ParseHostName(strings.ToLower(text))
	if err != nil {
		block.Refuse(".host", `%s is not a hostname; write one such as "shop.example.com" or "*.example.com", without a port`,
			problem.Quote(text))
	}
	return string(name)
}

func readPrefix(block *filter.Block, field, text string) string {
	block.CheckMaxLength(field, len(text), maxPrefixLength)
	clean := strings.TrimSuffix(text, "/")
	isClean := clean == "" || path.Clean(clean) == clean
	isNormalized := strings.HasPrefix(text, "/") && text != "//" && isClean // "//" needs its own test, because it is trimmed to the clean "/".
	hasSpecialCharacters := strings.ContainsAny(clean, `*?#%;\`) || strings.ContainsFunc(clean, unicode.IsControl)
	if !isNormalized || hasSpecialCharacters {
		block.Refuse(field,
			`%s is not a plain path; write one such as "/healthz", without wildcards, escapes or a query: it covers all paths below it`,
			problem.Quote(text))
	}
	return clean
}

// rejectEmptyExceptionFields rejects an empty host or path, and a null clients, in the raw JSON of spec.except. A template produces
// such values from an unset variable. Treating them as absent would exempt more requests than the author intended.
func rejectEmptyExceptionFields(block *filter.Block, rawExcept any) {
	entries, _ := rawExcept.([]any)
	for i, entry := range entries {
		fields, _ := entry.(map[string]any)
		if value, present := fields["clients"]; present && value == nil {
			block.At(".except[%d]", i).Refuse(".clients", "the field has no value; write networks such as [10.0.0.0/8], or remove the entry")
		}
		for _, name := range []string{"host", "path"} {
			if fields[name] == "" {
				block.At(".except[%d]", i).Refuse("."+name, "the text is empty; write a %s, or remove the field to let the entry cover every %[1]s",
					name)
			}
		}
	}
}

// Exempts reports whether an exception covers the path regardless of the client IP. It ignores restrictions to a host or a method.
func (p *Policy) Exempts(requestPath string) bool {
	return slices.ContainsFunc(p.Exceptions, func(e filter.Exception) bool {
		// The added slashes make /health cover /health/live, but not /healthy.
		return e.From == nil && strings.HasPrefix(requestPath+"/", e.Path+"/")
	})
}
