-- The last device that any coordinator has finished. A lagging replica only repeats work.
SELECT greatest(max(device), {after:String}) FROM rollup_steps WHERE day = {day:UInt32}
