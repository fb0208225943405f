package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
)

// policyFeatures returns the EdgePolicy features whose CPU cost is measured. The baseline gets the same requests on a route without a
// policy.
func policyFeatures() []feature {
	const anyConsumer = 4711 // one of the 10,000 consumers with an API key
	publicKey, token := signedToken()
	return []feature{
		{
			key: "jwt", title: "a remembered JWT", // headgate caches the token after its first verification
			policy:  `{"authenticate": [{"jwt": {"issuer": "https://id.example.com", "audiences": ["shop"], "secret": "issuer"}}]}`,
			objects: []object{opaqueSecret("issuer", stringMap{"keys.json": publicKey})}, headers: []string{"Authorization: Bearer " + token},
			budget: 1.15,
		},
		{
			key: "api_key", title: "an API key of 10,000", policy: `{"authenticate": [{"apiKey": {"secret": "consumers"}}]}`,
			objects: []object{opaqueSecret("consumers", apiKeysByConsumer(10_000))}, headers: []string{"X-Api-Key: " + apiKey(anyConsumer)},
		},
		sessionFeature(),
		// Before measuring, the benchmark sends a request with the header Echo, which must reach the backend. keyHeaders adds Echo to the cache
		// key, so that this request misses the cache.
		{
			key: "cache_hit", title: "a hit in the cache", policy: `{"cache": {"ttl": "1h", "keyHeaders": ["Echo"]}}`,
			changedHeaders: []string{"X-Cache-Status", "Age"}, budget: 1.00,
		},
		{
			key: "plugin", title: "a plugin that copies a header", policy: `{"plugins": [{"name": "bench", "config": {"header": "X-Org"}}]}`,
			plugin:  `return { access = function(r, config) r:set_header(config.header, r:header("X-Tenant")) end }`,
			headers: []string{"X-Tenant: acme"}, changedHeaders: []string{"X-Org"}, budget: 1.15,
		},
		{
			// headgate limits the CPU time of a plugin with loops. The title refers to that limit, and not to the field budget.
			key: "plugin_loop", title: "a plugin with a loop, under its budget",
			policy: `{"plugins": [{"name": "bench", "config": {"tenants": ["a", "acme"]}}]}`,
			plugin: `return { access = function(r, config)
				local asked = r:header("X-Tenant")
				for _, tenant in ipairs(config.tenants) do
					if tenant == asked then r:set_header("X-Org", tenant) end
				end
			end }`,
			headers: []string{"X-Tenant: acme"}, changedHeaders: []string{"X-Org"},
		},
		networksFeature(),
	}
}

// networksFeature looks up the client IP in a set of banned networks, as the example plugin for CrowdSec does. The first request fills the
// set. A background task could not do that, because timers are disabled while the benchmark counts CPU instructions.
func networksFeature() feature {
	return feature{
		key: "plugin_networks", title: "a plugin that matches a set of networks", policy: `{"plugins": [{"name": "bench"}]}`,
		plugin: `local filled = false
		local function fill(r)
			for _, network in ipairs({ "192.0.2.7", "198.51.100.0/24", "2001:db8::7" }) do
				r:set_network("bans", network, true, 86400)
			end
			filled = true
		end
		return { access = function(r)
			if not filled then fill(r) end
			if r:match_network("bans") then r:respond(403) end
		end }`,
	}
}

func apiKey(consumer int) string { return fmt.Sprintf("key-%028d", consumer) }

func apiKeysByConsumer(count int) stringMap {
	keys := stringMap{}
	for i := range count {
		keys[fmt.Sprint("consumer-", i)] = apiKey(i)
	}
	return keys
}

func opaqueSecret(name string, entries stringMap) object {
	return object{"apiVersion": "v1", "kind": "Secret", "metadata": objectMeta(name), "type": "Opaque", "stringData": entries}
}

const policyName = "bench"

func (f *feature) policyObjects() []object {
	if f == nil || f.policy == "" {
		return nil
	}
	policy := object{
		"apiVersion": "headgate.io/v1alpha1", "kind": "EdgePolicy", "metadata": objectMeta(policyName), "spec": json.RawMessage(f.policy),
	}
	return append([]object{policy}, f.objects...)
}

func policyRows() (rows []row) {
	for _, f := range policyFeatures() {
		// Both proxies serve the same site, which has no feature (nil). Only the candidate enables the feature, when it starts.
		r := row{
			key: "policy_" + f.key, title: f.title + " / no policy", site: siteWithHeaders(nil, f.headers...), base: startHeadgate,
			load: keepAliveLoad(), budget: f.budget,
		}
		r.candidate = func(ctx context.Context, target side) (runningProxy, error) {
			target.site.feature = &f
			return startHeadgate(ctx, target)
		}
		// The policy may change these headers, so the check that both proxies do the same work must ignore them.
		for _, header := range append(f.changedHeaders, f.headers...) {
			name, _, _ := strings.Cut(header, ":")
			r.ignoredHeaders = append(r.ignoredHeaders, strings.ToLower(name))
		}
		rows = append(rows, r)
	}
	return rows
}
