package gitops_test

import (
	"fmt"
	"strings"
	"testing"
)

func argoRepository(directory string) string {
	archive := "-- application.yaml --\n{apiVersion: argoproj.io/v1alpha1, kind: Application, metadata: {name: shop}, " +
		"spec: {source: {path: shop, directory: {" + directory + "}}, destination: {namespace: shop}}}\n"
	for name, file := range map[string]string{"a": "a.yaml", "b": "b.yml", "c": "old/c.yaml", "d": "overlay/d.yaml"} {
		archive += fmt.Sprintf("-- shop/%s --\napiVersion: traefik.io/v1alpha1\nkind: IngressRoute\nmetadata: {name: %s}\n", file, name)
	}
	return archive + "-- shop/overlay/kustomization.yaml --\nresources: [d.yaml]\n"
}

func TestOnlyWhatArgoDeploysFromAFolderIsRead(t *testing.T) {
	for directory, deployed := range map[string]string{
		"":               "ab",
		"recurse: true":  "abcd",
		"exclude: b.yml": "a",
		"recurse: true, exclude: '{old/*,overl?y*}'":              "ab",
		"recurse: true, include: '*.yaml', exclude: '[!a-n]ld/*'": "ad",
	} {
		want := []string{"!different", "!notServed", "!alike", "!unreliable"}
		for _, name := range "abcd" {
			if strings.ContainsRune(deployed, name) {
				want = append(want, fmt.Sprintf("object IngressRoute shop/%c ", name))
			} else {
				want = append(want, fmt.Sprintf("!/%c from", name))
			}
		}
		expectOutput(t, argoRepository(directory), want...)
	}
	expectOutput(t, argoRepository("exclude: '{a'"), "is not a valid pattern", "unreliable IngressRoute shop/a")
	const applicationSet = "-- set.yaml --\napiVersion: argoproj.io/v1alpha1\nkind: ApplicationSet\nmetadata: {name: all}\n"
	expectOutput(t, argoRepository("")+applicationSet, "different: shop/old/c.yaml: no Application deploys it", "!/c from")
}
