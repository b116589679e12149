//go:build !simulator

package kernel

import "errors"

// scheduled stands in for the type that the overlay adds to the runtime, so that an ordinary Go can check this package.
type scheduled struct {
	Owner any
	Clock *int64
}

func (*scheduled) Enter()    {}
func (*scheduled) Stop()     {}
func (*scheduled) Continue() {}
func (*scheduled) Kill()     {}

func current() *scheduled { return nil }

func simulate(uint64, func(trap, argument, result uintptr), func()) error {
	return errors.New("this program was built without the overlay: start it with `go run ./e2e/sim`")
}
