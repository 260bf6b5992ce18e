"""Write-behind: queues changes and sends them to storage nodes."""
