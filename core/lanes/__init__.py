"""What happens to signals on their way through a link: batches, fragments, flow control and rate caps."""
