// Package wakeup lets one goroutine notify the loop of another that it has work, without blocking.
package wakeup

// Send signals c without blocking. Give c a capacity of 1: a signal then stays pending until the receiver is ready, and further
// signals merge with it. Send does nothing if c is nil.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
