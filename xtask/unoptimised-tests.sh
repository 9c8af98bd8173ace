#!/bin/sh
# A RUSTC_WRAPPER that compiles test executables without optimisation, which takes a fraction of the time. A profile cannot say
# this: it would also apply to the libraries and programs that the tests use.
case " $* " in
*" --test "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
