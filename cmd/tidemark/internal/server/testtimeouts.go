//go:build testtimeouts

package server

import (
	"cmp"
	"encoding/json"
	"os"

	"tidemark/internal/daemon/program"
)

// ProcessTimeouts returns the timeouts that an end-to-end test has set for this process.
func ProcessTimeouts() Timeouts {
	set := Timeouts{Timeouts: program.DefaultTimeouts()}
	if err := json.Unmarshal([]byte(cmp.Or(os.Getenv("TEST_TIMEOUTS"), "{}")), &set); err != nil {
		panic("TEST_TIMEOUTS: " + err.Error())
	}
	return set
}
