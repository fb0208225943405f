package gitops_test

import (
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"testing"
)

func TestTheLimitOnAliasesCoversAllThatKustomizeParses(t *testing.T) {
	bomb := "apiVersion: traefik.io/v1alpha1\nkind: IngressRoute\nmetadata: {name: web}\na0: &a0 [x]\n"
	for i := 1; i < 12; i++ {
		bomb += fmt.Sprintf("a%d: &a%[1]d [%s]\n", i, strings.Repeat(fmt.Sprintf("*a%d, ", i-1), 9))
	}
	for text, want := range map[string]string{bomb: "with its aliases resolved", "a: &a [*a]\n": "anchor"} {
		inline := strconv.Quote(text)
		for _, field := range []string{
			"patches: [{patch: " + inline + "}]",
			"patches: [{path: patch.txt}]",
			"patchesStrategicMerge: [" + inline + "]",
			"patchesJson6902: [{target: {name: web}, patch: " + inline + "}]",
			"replacements: [{path: patch.txt}]",
			"configurations: [patch.txt]",
			"transformers: [" + strconv.Quote("{apiVersion: builtin, kind: PatchTransformer, metadata: {name: p}, patch: "+inline+"}") + "]",
			text,
		} {
			archive := "-- kustomization.yaml --\nresources: [web.yaml]\n" + field + "\n-- web.yaml --\n" + route + "-- patch.txt --\n" + text
			expectOutput(t, archive, "it cannot be built", want, "unreliable IngressRoute default/web")
		}
	}
}

// Allocations stand in for time, because they do not depend on the machine.
func TestTheCostOfAFileGrowsLinearly(t *testing.T) {
	allocatedFor := func(documents int) uint64 {
		document := "---\n" + strings.Repeat("\n", 200) + "{apiVersion: v1, kind: ConfigMap, metadata: {name: c%d}}\n"
		archive := []byte("-- all.yaml --\n")
		for i := range documents {
			archive = fmt.Appendf(archive, document, i)
		}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		expectOutput(t, string(archive), fmt.Sprintf("default/c%d from all.yaml:%d ", documents-1, documents*202))
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	if short, long := allocatedFor(100), allocatedFor(400); long > 6*short {
		t.Errorf("100 documents take %d KiB, and 400 take %d KiB", short>>10, long>>10)
	}
}
