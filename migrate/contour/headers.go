package contour

import (
	"strconv"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"headgate/internal/lazyregexp"
	"headgate/migrate/framework"
)

// envoyVariable matches the variables that Envoy expands in header values, such as %REQ(Host)%. Gateway API has no equivalent.
var envoyVariable = lazyregexp.New(`%(REQ\([^)]*\)(:\d+)?|(CONTOUR|DOWNSTREAM|UPSTREAM|RESPONSE|TLS)_\w+|HOSTNAME|PROTOCOL)%`)

// The Service's name and port are known only if there is a single backend.
func variablesOf(namespace string, backends []gatewayv1.HTTPBackendRef) *strings.Replacer {
	pairs := []string{"%CONTOUR_NAMESPACE%", namespace}
	if len(backends) == 1 && backends[0].Port != nil {
		pairs = append(pairs, "%CONTOUR_SERVICE_NAME%", string(backends[0].Name), "%CONTOUR_SERVICE_PORT%", strconv.Itoa(int(*backends[0].Port)))
	}
	return strings.NewReplacer(pairs...)
}

func editHeaders(rule *framework.Rule, request, response framework.Field, variables *strings.Replacer) {
	forEachHeaderEdit(request, variables, func(name, value string) {
		switch {
		case !strings.EqualFold(name, "Host"):
			framework.SetHeader(rule.RequestHeaders(), name, value)
		case value != "" && rule.BackendRefs != nil:
			// Gateway API can change Host only with a URLRewrite, which needs a backend and cannot remove the header.
			rule.Rewrite().Hostname = new(gatewayv1.PreciseHostname(value))
		}
	})
	forEachHeaderEdit(response, variables, func(name, value string) { framework.SetHeader(rule.ResponseHeaders(), name, value) })
}

// forEachHeaderEdit calls edit for each header of a policy, with the value "" for a removal. The field `set` is a list in an HTTPProxy,
// but a map in Contour's configuration: [{name: X-Env, value: prod}] or {X-Env: prod}.
func forEachHeaderEdit(policy framework.Field, variables *strings.Replacer, edit func(name, value string)) {
	set := func(name string, field framework.Field) {
		value := variables.Replace(field.Text())
		if envoyVariable.MatchString(value) {
			field.Differs(
				"headgate does not support variables in header values, so the header %s is not set; if a client sends it, it is removed", name)
			value = ""
		}
		edit(name, value)
	}
	if _, isList := policy.Get("set").Peek().([]any); isList {
		for _, item := range policy.Get("set").Items() {
			set(item.Get("name").Text(), item.Get("value"))
		}
	} else {
		for _, name := range policy.Get("set").Keys() {
			set(name, policy.Get("set").Key(name))
		}
	}
	for _, name := range policy.Get("remove").Texts() {
		edit(name, "")
	}
}
