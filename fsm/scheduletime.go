package fsm

import (
	"time"

	"github.com/localsnap/localsnap/chunkserver/chunk"
)

const (
	// timeOfDayLayout is the form of Schedule.At.
	timeOfDayLayout = "15:04"

	// microsPerDay is the length of each day in UTC.
	microsPerDay = secondsPerDay * 1_000_000
	// atSpread is the period after Schedule.At over which the volumes with that time are staggered, in microseconds.
	atSpread = 10 * 60 * 1_000_000
)

// normalTimeOfDay returns the value of Schedule.At for a requested time and interval. An empty text stays empty.
func normalTimeOfDay(text string, every uint64) (string, error) {
	if text == "" {
		return "", nil
	}

	at, err := time.Parse(timeOfDayLayout, text)
	if err != nil {
		return "", refuse(InvalidArgument, "invalid time of day %.64q: write HH:MM in UTC, such as 02:00", text)
	}

	repeatsDaily := microsPerDay%every == 0 || every%microsPerDay == 0
	if !repeatsDaily {
		return "", refuse(InvalidArgument, "an interval of %v would drift away from %s: it must divide a day or be whole days; "+
			"choose another one, or remove the time by adding --at none", duration(every), text)
	}
	return at.Format(timeOfDayLayout), nil
}

// offset returns the position of a volume's runs within the interval, in microseconds. The intervals begin at the
// epoch, which is midnight in UTC.
func (d Schedule) offset(id chunk.VolumeID) uint64 {
	const spread = 0x9e3779b97f4a7c15 // Fibonacci hashing, which spreads consecutive IDs evenly
	hash := uint64(id) * spread
	own := hash % d.Every
	if d.At == "" {
		return own
	}

	at, err := time.Parse(timeOfDayLayout, d.At)
	must(err) // newSchedule has validated it
	sinceMidnight := uint64(at.Hour()*3600+at.Minute()*60) * 1_000_000

	ownDay := own - own%microsPerDay // in an interval of several days, the volume keeps its day
	return (ownDay + sinceMidnight + hash%min(atSpread, d.Every)) % d.Every
}
