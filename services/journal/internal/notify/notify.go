// Package notify wakes a goroutine that waits on a channel with a buffer of one.
package notify

// Send signals c without blocking. Signals coalesce: if one is still pending, Send does nothing.
func Send(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
