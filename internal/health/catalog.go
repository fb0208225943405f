package health

import (
	"slices"
	"sync"
)

// RunDoctor is the remedy of the conditions whose cause the checks of `headgate doctor` find.
const RunDoctor = "headgate doctor"

// Kind holds what all conditions with one code have in common. Condition documents the fields of the same names.
type Kind struct {
	Code     Code
	Severity Severity
	Degrades bool
	Topic    Topic
	// GradeFact is the fact of vip/grade that Condition.LoweringGrade sets. Most kinds have none.
	GradeFact string
	// Meaning explains the code in docs/reference/conditions.md.
	Meaning string
	// Remedy is the default. If it has a placeholder such as PID, the code that detects the fault should call Condition.WithRemedy.
	Remedy string
}

// Catalog lists every kind of condition.
func Catalog() []Kind {
	return slices.Concat(sourceKinds(), proxyKinds(), hostKinds(), addressKinds(), groupKinds(), applicationKinds())
}

// kindOf treats a code that the catalog lacks as Unknown. A test ensures that no constant of this package is such a code.
func kindOf(code Code) Kind {
	if kind, found := kindsByCode()[code]; found {
		return kind
	}
	return kindsByCode()[Unknown]
}

//nolint:gochecknoglobals // a read-only index: the daemon may create thousands of conditions each second
var kindsByCode = sync.OnceValue(func() map[Code]Kind {
	index := map[Code]Kind{}
	for _, kind := range Catalog() {
		index[kind.Code] = kind
	}
	return index
})
