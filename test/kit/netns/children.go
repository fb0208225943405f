package netns

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Children lists the unreaped child processes of the main thread of pid (see "children" in proc(5)).
// For nginx the list is complete, because nginx forks only from its main thread.
func Children(pid int) ([]int, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%[1]d/task/%[1]d/children", pid))
	if err != nil {
		return nil, err
	}
	var children []int
	for field := range strings.FieldsSeq(string(text)) {
		child, err := strconv.Atoi(field)
		if err != nil {
			return nil, fmt.Errorf("read the children of process %d: %w", pid, err)
		}
		children = append(children, child)
	}
	return children, nil
}
