//go:build testtimeouts

package main

import (
	"cmp"
	"encoding/json"
	"os"

	"tidemark/cmd/tidemark/internal/server"
)

// timeouts returns the timeouts that an end-to-end test has set for this process.
func timeouts() server.Timeouts {
	set := server.DefaultTimeouts()
	if err := json.Unmarshal([]byte(cmp.Or(os.Getenv("TEST_TIMEOUTS"), "{}")), &set); err != nil {
		panic("TEST_TIMEOUTS: " + err.Error())
	}
	return set
}
