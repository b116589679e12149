package site

import "testing"

// TestDemandWhileAnotherFounds: the streams of a new site are made, one after the other, while a second
// process looks which are there. That is no site that has lost some.
func TestDemandWhileAnotherFounds(t *testing.T) {
	t.Parallel()
	for made := range 4 { // looks before they are there
		looks := 0
		err := Evidence{}.Demand("NATS", func(string) (bool, error) {
			looks++
			return looks > made, nil
		})
		if err != nil {
			t.Errorf("made after look %d: %v", made, err)
		}
	}
}
