package netns

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Children lists the processes that the main thread of pid has started and has not waited for (proc(5), children). That is all of
// them for nginx, which forks in one thread.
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
