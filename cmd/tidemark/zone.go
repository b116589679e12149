package main

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"time"
	_ "time/tzdata" // a container image has no zone files
)

// checkLocalZone fails if the local time zone could not be loaded, in which case Go silently uses UTC.
func checkLocalZone() error {
	tz, set := os.LookupEnv("TZ")
	if set {
		return checkZone(tz, time.Local)
	}
	if _, err := os.Lstat("/etc/localtime"); err == nil && time.Local.String() == "UTC" {
		return errors.New("/etc/localtime names no time zone: set TZ to one like Europe/Berlin, or write date, time and offset")
	}
	return nil
}

// checkZone compares the value of TZ with the zone that Go has loaded.
func checkZone(tz string, loaded *time.Location) error {
	if loaded.String() != "UTC" || regexp.MustCompile(`(?i)^:?((UTC|GMT)([+-]?0+)?)?$`).MatchString(tz) {
		return nil
	}
	return fmt.Errorf("TZ=%q is not a known time zone: name one like Europe/Berlin, or write date, time and offset", tz)
}

// namesZone reports whether a text that [parseTimestamp] accepts means the same time in every zone.
func namesZone(text string) bool {
	here, _ := parseTimestamp(text, time.UTC)
	elsewhere, _ := parseTimestamp(text, time.FixedZone("", 1))
	return here.Equal(elsewhere)
}
