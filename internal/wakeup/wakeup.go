// Package wakeup lets one goroutine notify the loop of another that it has work, without blocking.
package wakeup

// Send never blocks. With a channel that holds one value, any number of calls wake the receiver once, and none is lost.
// A nil channel wakes nobody.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
