package plan

import (
	"context"
	"testing"
)

func TestRealGuestDoesNotPassForItsCopy(t *testing.T) {
	for settings, want := range map[string]string{
		`check.command = "true"`:                                       "without the drill's copy",
		"guests.a.command = 'true'\ndrill.guests.a.timeout = '1h'":     "without the drill's copy",
		`check.command = ["sh", "-c", "test $TIDEMARK_DOMAIN = copy"]`: "",
		"check.command = 'true'\ndrill.guests.a.command = 'true'":      "",
		"": "",
	} {
		s := starterOf(t, settings)
		s.Action = Drill
		s.Start = func(context.Context, string) (Machine, error) {
			return Machine{Domain: "copy", Probe: fakeProbe{}}, nil
		}
		results, err := s.Run(t.Context(), []string{"vms/a"})
		expectError(t, err, "")
		expectError(t, s.CrossCheck(t.Context(), results[0]), want)
	}
}
