package health

import (
	"slices"
	"sync"
)

// RunDoctor is the remedy for faults that `headgate doctor` can diagnose.
const RunDoctor = "headgate doctor"

// Kind is a catalog entry. It holds the properties shared by all conditions with one code.
type Kind struct {
	Code     Code
	Severity Severity
	Degrades bool
	Topic    Topic
	// GradeFact is the reason, such as "disk", that Condition.LoweringGrade gives for lowering the host's grade. Most kinds leave it empty.
	GradeFact string
	// Meaning explains the code in docs/reference/conditions.md.
	Meaning string
	// Remedy is the default command for fixing or diagnosing the fault. If it has a placeholder such as PID, the code that detects the
	// fault should call Condition.WithRemedy.
	Remedy string
}

// Catalog lists every kind of condition.
func Catalog() []Kind {
	return slices.Concat(sourceKinds(), proxyKinds(), hostKinds(), addressKinds(), groupKinds(), applicationKinds())
}

func kindOf(code Code) Kind { return kindsByCode()[code] }

//nolint:gochecknoglobals // a read-only index: the daemon may create thousands of conditions each second
var kindsByCode = sync.OnceValue(func() map[Code]Kind {
	index := map[Code]Kind{}
	for _, kind := range Catalog() {
		index[kind.Code] = kind
	}
	return index
})
