//go:build testtimeouts

package main

import (
	"cmp"
	"encoding/json"
	"os"
)

// testTimeouts returns the timeouts that an end-to-end test has set for this process.
func testTimeouts() (timeouts serviceTimeouts) {
	if err := json.Unmarshal([]byte(cmp.Or(os.Getenv("TEST_TIMEOUTS"), "{}")), &timeouts); err != nil {
		panic("TEST_TIMEOUTS: " + err.Error())
	}
	return timeouts
}
