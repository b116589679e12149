package standby

import (
	"context"
	"time"

	"tidemark/events"
	"tidemark/internal/feature/parcel"
	"tidemark/internal/host"
)

// features lists the background tasks of a standby's open copy: ageing, scrubs, the receipt of parcels, and the trash.
// They start once the copy has recovered ([host.Recovered]).
func (sb *Standby) features(own *host.Copy) host.Features {
	return host.Features{
		own.Ageing(host.Recovered, func() map[string]events.TreeScheduleSet { return sb.Dir.Config.Schedules(sb.Dir.Name) }),
		sb.Dir.Scrubs.Follow(own),
		parcel.NewReceiver(own).Feature(),
		{Stage: host.Recovered, Run: host.Task(func(ctx context.Context) { sb.runTrash(ctx, own) })},
	}
}

// runTrash keeps removed images for as long as the owner does, until ctx ends.
func (sb *Standby) runTrash(ctx context.Context, own *host.Copy) {
	// The standby publishes no events about damage in the trash, because the owner does.
	silent := host.DamageWatch{Log: sb.Dir.Log, Emit: func(string, events.Lifecycle, string) {}, Wakeup: sb.Dir.Wakeup}
	trash := host.NewTrash(own.Catalog(), own.Ages, sb.Dir.Folder(), silent)
	trash.Keep = func() (time.Duration, <-chan struct{}) {
		changed := sb.Dir.Config.Changed()
		return sb.Dir.Config.OwnerSettings(sb.Dir.ID).KeepRemoved, changed
	}
	trash.Frozen = sb.Dir.HasEnded
	own.Ages.HoldWhile(sb.Dir.HasEnded)
	trash.Run(ctx)
}
