package ingresses

import (
	"strconv"
	"strings"

	"headgate/gateway/annotations"
	"headgate/gateway/claim"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/migrate/framework"
	"headgate/migrate/gateways"
	verdict "headgate/migrate/report"
)

func (h *host) label() string { return gateways.Label(string(h.name)) }

func (t *translation) convert(claims []*claim.Claim) {
	// Present this converter to the framework as if it were a gateway product.
	products := []framework.Product{{
		Name: "Ingress", Command: "ingress", Annotations: []string{annotations.DefaultPrefix},
		Convert: func(c *framework.Conversion) {
			t.conversion = c
			hosts := t.collectHosts(claims)
			wildcards := wildcardsWithTLS(hosts)
			for _, h := range hosts {
				t.addRoutes(h, t.httpsListener(h, wildcards))
			}
		},
	}}
	// Give the framework a stub for each Ingress, with only its name. The Ingresses are already parsed, and their untranslated fields are
	// already reported.
	in := framework.NewInput(products)
	for _, c := range claims {
		manifest := framework.Map{"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": framework.Map{"name": c.Meta.Name}}
		const noOrigin = ""
		in.Add(framework.NewObject(noOrigin, manifest, c.Meta.Namespace))
	}
	// This command does not write headgate.yaml, so it refuses every setting that the framework asks for.
	refuseSetting := func(string, string, ...string) bool { return false }
	result := framework.Convert(in, products, framework.Options{
		Gateway: t.Gateway, GatewayClass: t.GatewayClass, Set: refuseSetting,
		TakeOver: true, // The new routes replace the Ingresses, so the framework must not hide them from external-dns.
	})
	for _, m := range result.Manifests {
		if m.Kind != "GatewayClass" { // The flag --gateway-class names an existing class, so leave out the generated one.
			metadata := Metadata{Namespace: m.Namespace, Name: m.Name, Annotations: m.Annotations}
			t.Objects = append(t.Objects, Object{APIVersion: m.APIVersion, Kind: m.Kind, Metadata: metadata, Spec: m.Body["spec"]})
		}
	}
	t.listFindings(result)
	t.Notes = append(t.Notes,
		"to test the routes, give the Gateway its own address; on a shared address, the Ingresses take precedence until you delete them")
}

func (t *translation) source(c *claim.Claim) *framework.Object {
	return t.conversion.Find("Ingress", c.Meta.Namespace, c.Meta.Name)
}

const closedFieldParent = "closedRules"

// newClosedField returns a field that makes a rule fail closed, once the caller has added it to Rule.From.
//
// The framework closes a rule if one of the input fields in Rule.From is marked as closed. But some rules come from no field of the
// Ingress, such as the rule for a server-alias. So the field is made up, with a path such as "closedRules.rule1".
func (t *translation) newClosedField(c *claim.Claim, why string) framework.Field {
	t.closedRuleCount++
	field := t.source(c).Key(closedFieldParent).Key("rule" + strconv.Itoa(t.closedRuleCount))
	field.FailClosed("%s", why)
	return field
}

func (t *translation) listFindings(result *framework.Result) {
	for source, v := range result.Verdicts {
		for _, f := range v.Findings {
			line := source.String() + ": " + f.Message
			switch {
			case strings.HasPrefix(f.Subject, closedFieldParent):
				continue // the caller of newClosedField has already listed it
			case f.Level == verdict.Closed:
				t.Closed = append(t.Closed, line)
			case f.Level == verdict.Different:
				t.Lost = append(t.Lost, line)
			case f.Level != verdict.NotServed:
				t.Notes = append(t.Notes, line)
			}
		}
	}
}

// tlsWildcards is a set of suffixes, such as ".example.com" for *.example.com. The host that matches any name has the suffix "".
type tlsWildcards map[string]bool

func wildcardsWithTLS(hosts []*host) tlsWildcards {
	wildcards := tlsWildcards{}
	for _, h := range hosts {
		suffix, isWildcard := strings.CutPrefix(string(h.name), "*")
		if (isWildcard || h.name == model.AnyHost) && h.tlsIngress != nil && h.passthrough == nil {
			wildcards[suffix] = true
		}
	}
	return wildcards
}

func (w tlsWildcards) cover(name model.HostName) bool {
	for start := range len(name) + 1 {
		if w[string(name[start:])] {
			return true
		}
	}
	return false
}

// httpsListener returns the HTTPS listener for a host, or nil if it needs none.
//
// A host without TLS also gets one if a wildcard host with TLS covers it. For example, HTTPS requests for shop.example.com would otherwise
// be served by the rules for *.example.com.
func (t *translation) httpsListener(h *host, wildcards tlsWildcards) *framework.Listener {
	switch {
	case h.passthrough != nil:
		return nil
	case h.tlsIngress == nil && wildcards.cover(h.name):
		return new(framework.HTTPS("", "")) // without a Secret, the listener that already covers the host is used
	case h.tlsIngress == nil:
		return nil
	}
	if h.secret.Name == "" { // The Ingress relies on headgate's default certificate.
		h.secret = snapshot.Key{Namespace: t.Gateway.Namespace, Name: "default-certificate"}
		addFinding(&t.Lost, h.tlsIngress, "a Gateway listener has no default certificate; create Secret %s", h.secret)
	}
	t.Notes = append(t.Notes, "routes send no Strict-Transport-Security header; a ResponseHeaderModifier can set it")
	return new(framework.HTTPS(h.secret.Namespace, h.secret.Name))
}
