package gitops_test

import (
	"fmt"
	"testing"
)

// withVariables returns a repository in which Flux deploys one route. rest continues the spec of the Flux Kustomization.
func withVariables(value, rest string, sources ...string) string {
	archive := "-- flux.yaml --\n" + fmt.Sprintf(fluxKustomization, "apps", "{path: ./apps, "+rest+"}")
	for _, source := range sources {
		archive += "---\n" + source + "\n"
	}
	return archive + "-- apps/route.yaml --\n{apiVersion: traefik.io/v1alpha1, kind: IngressRoute, metadata: {name: web}, spec: {a: '" +
		value + "'}}\n"
}

func TestADefaultAppliesOnlyWhereNoSourceCanSetTheVariable(t *testing.T) {
	const (
		expression = "${OFFICE:=0.0.0.0/0}"
		first      = "{kind: ConfigMap, name: first}"
		second     = "{kind: ConfigMap, name: second}"
		secret     = "{kind: Secret, name: vars}"
		kept       = `"a":"` + expression + `"`
		applied    = `"a":"0.0.0.0/0"`
		notApplied = "different: variables: something outside the input, such as a Secret, may set OFFICE"
		overridden = "different: variables: a Secret or ConfigMap outside the input may override the values of OFFICE"
		noFinding  = "!different"
	)
	configMap := func(name, data string) string {
		return "{apiVersion: v1, kind: ConfigMap, metadata: {name: " + name + "}, data: {" + data + "}}"
	}
	encryptedSecret := func(key string) string {
		return "{apiVersion: v1, kind: Secret, metadata: {name: vars}, stringData: {" + key + ": 'ENC[AES256_GCM,data:x]'}, sops: {}}"
	}
	setsTen, setsEleven := configMap("first", "OFFICE: 10.0.0.0/8"), configMap("second", "OFFICE: 11.0.0.0/8")
	const plainSecret = "{apiVersion: v1, kind: Secret, metadata: {name: vars}, stringData: {OFFICE: 12.0.0.0/8}}"
	for name, c := range map[string]struct {
		from          string
		objects, want []string
	}{
		"no source":                  {"", nil, []string{applied, noFinding}},
		"a missing Secret":           {secret, nil, []string{kept, notApplied}},
		"a missing ConfigMap":        {first, nil, []string{kept, notApplied}},
		"a Secret with the key":      {secret, []string{encryptedSecret("OFFICE")}, []string{kept, notApplied}},
		"a plain Secret":             {secret, []string{plainSecret}, []string{kept, notApplied}},
		"a Secret without the key":   {secret, []string{encryptedSecret("OTHER")}, []string{applied, noFinding}},
		"the later ConfigMap":        {first + "," + second, []string{setsTen, setsEleven}, []string{`"a":"11.0.0.0/8"`, noFinding}},
		"a namesake elsewhere":       {first, []string{configMap("first, namespace: other", "OTHER: x")}, []string{kept, notApplied}},
		"the ConfigMaps of clusters": {first, []string{setsTen, configMap("first", "")}, []string{kept, notApplied}},
		"an earlier missing Secret":  {secret + "," + first, []string{setsTen}, []string{`"a":"10.0.0.0/8"`, noFinding}},
		"a later missing Secret":     {first + "," + secret, []string{setsTen}, []string{`"a":"10.0.0.0/8"`, overridden}},
		"a later Secret with it":     {first + "," + secret, []string{setsTen, encryptedSecret("OFFICE")}, []string{kept, notApplied}},
	} {
		t.Run(name, func(t *testing.T) {
			expectOutput(t, withVariables(expression, "postBuild: {substituteFrom: ["+c.from+"]}", c.objects...), c.want...)
		})
	}
	inline := "postBuild: {substitute: {OFFICE: 10.0.0.0/8}, substituteFrom: [" + secret + "]}"
	expectOutput(t, withVariables(expression, inline), `"a":"10.0.0.0/8"`, noFinding)
	// Without postBuild, the input does not show what fills in the variable.
	expectOutput(t, withVariables(expression, "prune: true"), kept, notApplied)
	// The ConfigMap of another Kustomization does not count.
	other := fmt.Sprintf(fluxKustomization, "other", "{path: ./apps/none, postBuild: {substituteFrom: ["+first+"]}}")
	expectOutput(t, withVariables(expression, "postBuild: {}", other, setsTen), applied)
}

func TestEscapesAndLineBreaksAreHandledAsByFlux(t *testing.T) {
	const postBuild = `postBuild: {substitute: {HOST: "shop\n"}}`
	expectOutput(t, withVariables("/$$2 $${HOST} $$$${HOST} ${HOST}.test", postBuild), `"a":"/$2 ${HOST} $${HOST} shop.test"`, "!variables")
	expectOutput(t, withVariables("/$$2", "prune: true"), `"a":"/$$2"`)
}
