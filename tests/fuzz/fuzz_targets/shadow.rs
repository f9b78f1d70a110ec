#![no_main]

mod seeding;

libfuzzer_sys::fuzz_target!(init: seeding::init(), |data: &[u8]| {
    umbel_fuzz::shadow::run(data);
});
